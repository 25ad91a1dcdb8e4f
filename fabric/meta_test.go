package fabric_test

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestSetMetaKeyKeepsOtherKeys(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Meta = map[string]string{"zone": "eu", "old": "x"} })
		for _, result := range []<-chan error{
			natstest.Go(func() error { return b.SetMetaKey(t.Context(), "http", ":80") }),
			natstest.Go(func() error { return b.SetMetaKey(t.Context(), "canary", "") }),
			natstest.Go(func() error { return b.DeleteMetaKey(t.Context(), "old") }),
		} {
			natstest.Check(t, <-result)
		}
		if err := b.SetMetaKey(t.Context(), "k", strings.Repeat("v", fabric.MaxMeta-1)); !errors.Is(err, fabric.ErrConfig) {
			t.Errorf("a key that only fits alone: %v, want ErrConfig", err)
		}

		time.Sleep(fabric.DefaultLease)
		want := map[string]string{"zone": "eu", "http": ":80", "canary": ""}
		if got := a.View().Members[1].Meta; !maps.Equal(got, want) {
			t.Errorf("Meta = %v, want %v", got, want)
		}
	})
}
