package mail

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/streamhold"
)

func TestRefusalNamesAHold(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		sender := startSender(t, s, "a")
		natstest.Check(t, sender.send(deadline(t), "b", nil, nil))
		js := natstest.JetStream(t, s.Connect())
		cfg := natstest.Stream(t, js, sender.stream).CachedInfo().Config
		cfg.MaxBytes = 1

		for _, held := range []bool{false, true, false} {
			cfg.Metadata = nil
			if held {
				cfg.Metadata = map[string]string{streamhold.Key: "server 1048576"}
			}
			natstest.UpdateStream(t, js, cfg)
			time.Sleep(holdCacheTTL)

			err := sender.send(deadline(t), "b", nil, nil)
			if !errors.Is(err, errdefs.ErrMailboxFull) {
				t.Errorf("on hold: %t; send = %v, want ErrMailboxFull", held, err)
			}
			if got := errors.Is(err, ErrOnHold); got != held {
				t.Errorf("%q matches ErrOnHold: %t, want %t", err, got, held)
			}
		}
	})
}
