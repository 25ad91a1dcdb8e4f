package fabric_test

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestLastMemberKilled: who sends on a link to the only member learns that it was killed,
// although nobody is left who would end its lease.
func TestLastMemberKilled(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, lb := joinLink(t, s, "b")
		await(t, b, "b")
		p := join(t, s, "p", passive)
		ctx := within(t, 10*time.Minute)
		out, in := opened(t, ctx, p, b)
		mustSendMsg(t, ctx, p, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: []byte("1")})
		next(t, b)
		time.Sleep(time.Second) // and all is acknowledged
		lb.Sever()
		began := time.Now()
		mustSendMsg(t, ctx, p, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: []byte("2")})
		_, err := out.Write(make([]byte, 64<<20))
		if took := time.Since(began); !errors.Is(err, fabric.ErrUnreachable) || !errors.Is(err, fabric.ErrUnknownOutcome) || took > 30*time.Second {
			t.Errorf("Write: %v after %v, want ErrUnreachable within 30 s", err, took)
		}
		err = p.Flush(ctx)
		if took := time.Since(began); !errors.Is(err, fabric.ErrUnreachable) || !errors.Is(err, fabric.ErrUnknownOutcome) || took > 30*time.Second {
			t.Errorf("Flush: %v after %v, want ErrUnreachable within 30 s", err, took)
		}
		_ = in.Close()
	})
}

// TestLastMemberBack: a link to the only member outlives a server that is away for longer
// than leases are, although the sender is back some seconds before the member.
func TestLastMemberBack(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, lb := joinLink(t, s, "b")
		await(t, b, "b")
		p := join(t, s, "p", passive)
		out, in := opened(t, within(t, 10*time.Minute), p, b)
		s.Stop()
		lb.Cut()
		time.Sleep(time.Minute)
		s.Start()
		closed := natstest.Go(func() error {
			_, err := out.Write(make([]byte, 1<<20))
			return errors.Join(err, out.Close())
		})
		time.Sleep(6 * time.Second)
		lb.Heal()
		if n, err := drained(in); n != 1<<20 || err != io.EOF {
			t.Errorf("read %d bytes, %v", n, err)
		}
		_ = in.Close()
		natstest.Check(t, <-closed)
	})
}
