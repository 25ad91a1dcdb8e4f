package mail

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// startSender starts a sender of the fabric c1/test, on a connection of its own.
func startSender(t *testing.T, srv *natstest.Server, pid string) *Sender {
	t.Helper()
	nc, subj := srv.Connect(), wire.NewSubjects("c1", "test", pid)
	ctx, stop := context.WithCancel(context.WithoutCancel(t.Context()))
	var wg sync.WaitGroup
	s := NewSender(ctx, Env{
		Store: New(nc, Config{
			Name: "fab_c1_test", Mail: subj.MailAll(), Dead: subj.DeadAll(), Quota: 10_000, Bytes: 256 << 20, Age: time.Hour,
			Logger: slog.New(slog.DiscardHandler),
		}),
		PID: pid, Subjects: subj, Nonce: wire.Random(wire.NonceLen), Create: true, Logger: slog.New(slog.DiscardHandler),
		Timeout: 10 * time.Second, MaxQueueDelay: time.Second, MaxPayload: nc.MaxPayload,
		Go:        func(f func()) bool { wg.Go(f); return true },
		WrapError: func(err error) error { return err },
	})
	natstest.Subscribe(t, nc, s.Listen(), func(m *nats.Msg) { s.HandleReply(m) })
	t.Cleanup(func() {
		stop()
		s.Close()
		wg.Wait()
	})
	return s
}

// send sends a message.
func (s *Sender) send(ctx context.Context, to string, header nats.Header, data []byte) error {
	m := &Message{ID: s.ids.Add(1), Header: header, Data: data}
	if err := s.Ready(ctx, m); err != nil {
		return err
	}
	return s.Post(ctx, to, m)
}

func deadline(t *testing.T) context.Context { return natstest.Within(t, 30*time.Second) }
