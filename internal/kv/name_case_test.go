package kv

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestFabricsThatDifferOnlyInCase(t *testing.T) {
	for _, tt := range []struct {
		name, os, domain string
		cluster, env     string
		// existing is a stream that the server lists. It is not created, so that the test is safe
		// on any disk. If it is empty, there is no reply, as if the user may not list streams.
		existing string
		refused  bool
	}{
		{"name", "windows", "", "Shop", "dev", "KV_fab_shop_dev", true},
		{"environment", "darwin", "", "shop", "Dev", "KV_fab_shop_dev", true},
		{"only mail is left", "darwin", "", "Shop", "dev", "fab_shop_dev_mail", true},
		{"only the history is left", "darwin", "", "Shop", "dev", "fab_shop_dev_history", true},
		{"own mail", "darwin", "", "shop", "dev", "fab_shop_dev_mail", false},
		{"another name", "darwin", "", "Shops", "dev", "KV_fab_shop_dev", false},
		{"Linux", "linux", "", "Shop", "dev", "KV_fab_shop_dev", false},
		{"remote domain", "darwin", natstest.RelayDomain, "Shop", "dev", "KV_fab_shop_dev", false},
		{"no list", "darwin", "", "Shop", "dev", "", false},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			s.RelayAPI(func(*nats.Msg) bool { return false })
			defer s.Intercept("$JS.API.STREAM.NAMES", func([]byte) []byte {
				if tt.existing == "" {
					return nil
				}
				return []byte(`{"total":1,"streams":["` + tt.existing + `"]}`)
			})()
			b := New(s.Connect(), Config{
				Name: Name(tt.cluster, tt.env), Feed: "feed", Domain: tt.domain, OS: tt.os, Lease: time.Second,
				Alone: func(context.Context) (bool, error) { return true, nil }, Logger: natstest.Logger(t, "a"),
			})

			ctx := natstest.Within(t, time.Minute)
			err := b.Open(ctx)
			if !tt.refused {
				natstest.Check(t, err)
				return
			}
			got, isCase := errors.AsType[*CaseError](err)
			_, isName := errors.AsType[*names.Error](err)
			if !isCase || !isName || got.Existing != "shop/dev" || ctx.Err() != nil {
				t.Errorf("Open = %v, want an error at once that names shop/dev", err)
			}
			if _, _, err := b.Inspect(t.Context()); !errors.Is(err, ErrNoBucket) {
				t.Errorf("Inspect = %v, want ErrNoBucket", err)
			}
		})
	}
}

func TestIsSameMachine(t *testing.T) {
	for _, tt := range []struct {
		server, client string
		want           bool
	}{
		{"127.0.0.2:4222", "127.0.0.1", true},
		{"[::1]:4222", "::1", true},
		{"192.0.2.1:4222", "192.0.2.1", true},
		{"pipe", "", true},
		{"192.0.2.1:4222", "192.0.2.2", false},
		{"127.0.0.1:4222", "172.17.0.1", false}, // a container
		{"192.0.2.1:4222", "127.0.0.1", false},  // a proxy beside the server
		{"192.0.2.1:4222", "", false},
	} {
		if got := isSameMachine(tt.server, net.ParseIP(tt.client)); got != tt.want {
			t.Errorf("isSameMachine(%q, %q) = %t, want %t", tt.server, tt.client, got, tt.want)
		}
	}
}
