package main

import (
	"io"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A killed repair --mail of an earlier release leaves the dead letters closed, with their former
// age limit. That limit stays while they are closed, which must not block the repair that opens
// them, or any other change.
func TestFormerAgeOfDeadLettersBlocksNoOtherChange(t *testing.T) {
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, run lineRunner) {
		const dead = "fab_shop_production_dead"
		run(exit.OK, "lock create -k shop -s nats://127.0.0.1:1 -- true", io.Discard)
		run(exit.OK, "mail create b", io.Discard)
		js := natstest.JetStream(t, s.Connect())
		cfg := natstest.Stream(t, js, dead).CachedInfo().Config
		natstest.DeleteStream(t, js, dead)
		cfg.FirstSeq = uint64(time.Now().UnixMicro())
		cfg.MaxBytes = 1
		cfg.MaxAge = 30 * 24 * time.Hour
		cfg.Metadata = nil
		natstest.CreateStream(t, js, cfg)

		contains(t, "stderr of repair", run(exit.Failed, "fabric repair", io.Discard), "age limit")
		for _, line := range []string{"fabric edit --lease 1m", "fabric repair --mail"} {
			contains(t, "stderr of "+line, run(exit.OK, line, io.Discard), "age limit", "fabric repair")
		}

		run(exit.OK, "fabric repair", io.Discard)
		if got := natstest.Stream(t, js, dead).CachedInfo().Config; got.MaxAge != 0 || got.MaxBytes == 1 {
			t.Errorf("the stream has the limits %v and %d bytes, want it open and without an age limit", got.MaxAge, got.MaxBytes)
		}
	})
}
