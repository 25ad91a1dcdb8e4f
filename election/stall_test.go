package election_test

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// stalled is a log handler that blocks from the moment at which a term is lost.
type stalled struct {
	slog.Handler
	release chan struct{}
}

func (h stalled) Handle(ctx context.Context, r slog.Record) error {
	if r.Message == "term lost" || r.Message == "lease lost" || r.Message == "lease not renewed in time" || r.Message == "asked to hand over" {
		<-h.release
	}
	return nil
}

func (h stalled) Enabled(context.Context, slog.Level) bool { return true }

func (h stalled) WithAttrs([]slog.Attr) slog.Handler { return h }

// TestStalledLoggerKeepsNoTerm: a term's context ends in time even if its logger blocks.
func TestStalledLoggerKeepsNoTerm(t *testing.T) {
	for _, lost := range []bool{true, false} {
		natstest.RunBubble(t, fmt.Sprint("lost ", lost), func(t *testing.T, s *natstest.Server) {
			h := stalled{slog.DiscardHandler, make(chan struct{})}
			a, link := joinLink(t, s, "a", func(c *fabric.Config) { c.Logger = slog.New(h) })
			b := join(t, s, "b")
			e := elect(t, a, election.Config{Name: "x", Logger: slog.New(h)})
			term := campaign(t, e)
			other := of(t, b, 0)
			won := inBackground(t, other)
			time.Sleep(time.Second)
			asked := make(chan error, 1)
			if lost {
				link.Cut()
				<-won
			} else {
				go func() {
					_, err := other.AskTransfer(within(t, time.Minute), "b")
					asked <- err
				}()
				time.Sleep(time.Second)
			}
			if term.Context().Err() == nil {
				t.Error("the context of a's term has not ended")
			}
			close(h.release)
			link.Heal()
			if lost {
				return
			}
			resign(t, term)
			<-won
			natstest.Check(t, <-asked)
		})
	}
}
