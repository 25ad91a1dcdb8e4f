package fabric_test

import (
	"bytes"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A refusingPair has a node a whose frames with the header key "Refused" are malformed while
// refuse is set, and their receiver b.
type refusingPair struct {
	a, b      *fabric.Node
	link      *natstest.Link // of a
	refuse    atomic.Bool
	publishes atomic.Int32 // of malformed frames
	warnings  atomic.Int32 // of b
}

func joinRefusingPair(t *testing.T, s *natstest.Server) *refusingPair {
	p := &refusingPair{link: s.Link()}
	p.refuse.Store(true)
	p.b = join(t, s, "b", func(c *fabric.Config) {
		c.Logger = natstest.OnLog(func(r slog.Record) {
			if r.Level == slog.LevelWarn && r.Message == "message or part dropped on a link" {
				p.warnings.Add(1)
			}
		})
	})
	damage := func(written []byte) {
		if i := bytes.Index(written, []byte("\x07Refused")); i >= 0 && p.refuse.Load() {
			written[i+1] = ' '
			p.publishes.Add(1)
		}
	}
	p.a = join(t, s, "a", func(c *fabric.Config) {
		c.NATS = append(natstest.FastOptions(), nats.InProcessServer(p.link.Tap(damage)))
	})
	return p
}

func (p *refusingPair) send(t *testing.T, id uint64, key string) {
	t.Helper()
	mustSendMsg(t, t.Context(), p.a, &fabric.Message{To: "b", Mode: fabric.Reliable, ID: id, Header: nats.Header{key: {"v"}}})
}

// A frame that its receiver always refuses is reported at both ends, and later messages arrive.
func TestRefusedFrameIsReported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		p := joinRefusingPair(t, s)
		p.send(t, 1, "Refused")

		err := p.a.Flush(within(t, time.Minute))
		lost, ok := errors.AsType[fabric.Undeliverable](err)
		if !ok || lost.ID != 1 || !errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Fatalf("Flush = %v, want message 1 as undeliverable, with an unknown outcome", err)
		}
		if got := p.warnings.Load(); got != 1 {
			t.Errorf("the receiver has logged %d warnings, want 1", got)
		}

		before := p.publishes.Load()
		p.send(t, 2, "Fine")
		if got := receiveMail(t, p.b).ID; got != 2 {
			t.Errorf("got message %d, want 2", got)
		}
		time.Sleep(5 * time.Second)
		if got := p.publishes.Load() - before; got != 0 {
			t.Errorf("the frame was sent %d more times, want 0", got)
		}
	})
}

// Neither the retransmissions of earlier messages nor an outage count towards the limit.
func TestRefusedFrameIsRetransmittedUntilTheLimit(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		p := joinRefusingPair(t, s)
		for id := uint64(1); id <= 2; id++ {
			p.refuse.Store(true)
			p.send(t, id, "Refused")
			time.Sleep(20 * time.Second)
			p.link.Cut()
			time.Sleep(20 * time.Second)
			p.link.Heal()
			time.Sleep(3 * time.Second)
			p.refuse.Store(false)

			mustFlush(t, within(t, time.Minute), p.a)
			if got := receiveMail(t, p.b).ID; got != id {
				t.Errorf("got message %d, want %d", got, id)
			}
		}
	})
}
