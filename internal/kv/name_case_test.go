package kv

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestFabricsThatDifferOnlyInCase(t *testing.T) {
	for _, tt := range []struct {
		name, domain string
		cluster, env string
		// existing is a stream that the server lists. It is not created, so that the test is safe
		// on any disk. If it is empty, there is no reply, as if the user may not list streams.
		existing string
		refused  bool
	}{
		{"name", "", "Shop", "dev", "KV_fab_shop_dev", true},
		{"environment", "", "shop", "Dev", "KV_fab_shop_dev", true},
		{"only mail is left", "", "Shop", "dev", "fab_shop_dev_mail", true},
		{"only the history is left", "", "Shop", "dev", "fab_shop_dev_history", true},
		{"own mail", "", "shop", "dev", "fab_shop_dev_mail", false},
		{"another name", "", "Shops", "dev", "KV_fab_shop_dev", false},
		{"remote domain", natstest.RelayDomain, "Shop", "dev", "KV_fab_shop_dev", true},
		{"no list", "", "Shop", "dev", "", false},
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
				Name: Name(tt.cluster, tt.env), Feed: "feed", Domain: tt.domain, Lease: time.Second,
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
