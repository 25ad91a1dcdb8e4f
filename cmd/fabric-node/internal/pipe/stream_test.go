package pipe

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
)

func TestConsumeAcceptsTheAgesOfTheFlags(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &bridge{app: new(cli.App)}

		cfg, err := b.consumeConfig(&command{From: "2d"})

		if want := time.Now().Add(-48 * time.Hour); err != nil || !cfg.Start.At.Equal(want) {
			t.Errorf("the start for 2d = %v, %v, want %v", cfg.Start.At, err, want)
		}
	})
}
