package backup

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestEveryOtherStreamMustBeNamed(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		const otherFabric = "KV_fab_shop_staging"
		all := []string{"A[1]", "LOGS", "SHOP_LOGS", "SHOP_ORDERS", otherFabric}
		for _, name := range all {
			s.create(jetstream.StreamConfig{Name: name}, 1)
		}

		for _, tt := range []struct {
			name, extra, omit, saved, unnamed string
			warnings                          []string
		}{
			{name: "no flags", unnamed: "A[1], LOGS, SHOP_LOGS, SHOP_ORDERS"},
			{name: "some are named", extra: "SHOP_ORDERS", omit: "*LOGS", saved: "SHOP_ORDERS", unnamed: "A[1]"},
			{name: "all", extra: "*", saved: "A[1] LOGS SHOP_LOGS SHOP_ORDERS"},
			{name: "none", omit: "*"},
			{name: "all but some", extra: "*", omit: "*LOGS", saved: "A[1] SHOP_ORDERS"},
			{name: "none but some", extra: "SHOP_*", omit: "*", saved: "SHOP_LOGS SHOP_ORDERS"},
			{name: "a name beats a pattern", extra: "LOGS SHOP_LOGS*", omit: "* LOGS* SHOP_LOGS", saved: "LOGS"},
			{name: "in doubt it is copied", extra: "SHOP*", omit: "*LOGS A[1]", saved: "SHOP_LOGS SHOP_ORDERS"},
			{name: "only a star is special", extra: "A[* LOG?*", omit: "*", saved: "A[1]", warnings: []string{"LOG?*"}},
		} {
			src := s.source(strings.Fields(tt.extra)...)
			src.Omit = strings.Fields(tt.omit)

			file := open(t, s.save(src))
			err := src.CheckComplete(s.ctx(), &file.Manifest)

			saved := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return file.Stream(name) == nil })
			if got := strings.Join(saved, " "); got != tt.saved {
				t.Errorf("%s: saved %q, want %q", tt.name, got, tt.saved)
			}
			if tt.unnamed == "" {
				natstest.Check(t, err)
			} else if !errors.Is(err, ErrUnnamedStreams) || !strings.HasSuffix(err.Error(), ": "+tt.unnamed) {
				t.Errorf("%s: got %v, want ErrUnnamedStreams for %s", tt.name, err, tt.unnamed)
			}
			s.wantWarnings(tt.warnings...)
		}
	})
}
