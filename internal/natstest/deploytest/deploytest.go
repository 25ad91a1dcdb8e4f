// Package deploytest has the errgroup program of docs/service.md, and a client that checks whether
// a rolling deploy of it loses or repeats anything. Tests run it in fake time and as processes.
package deploytest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	itemTime     = 150 * time.Millisecond
	rowsPerRun   = 10
	sendInterval = 100 * time.Millisecond
	// httpStopTime is how long another part of the program outlasts its handlers.
	httpStopTime = 500 * time.Millisecond
)

// Replica runs one replica until ctx is canceled, and calls done with each item that it finishes.
// Its functions are written by habit: if their context ends, they give up and return nil.
func Replica(ctx context.Context, cfg fabric.Config, done func(item string)) error {
	work := func(ctx context.Context, item string) {
		if pause.For(ctx, itemTime) == nil {
			done(item)
		}
	}
	handle := func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		work(ctx, string(m.Data))
		return nil, nil
	}
	apply := func(ctx context.Context, m *consume.Message) error {
		work(ctx, string(m.Data))
		return nil
	}
	sweep := func(ctx context.Context, _ *election.Term, due time.Time) error {
		for row := range rowsPerRun {
			work(ctx, fmt.Sprintf("run-%d/%d", due.UnixMilli(), row))
		}
		return nil
	}

	cfg.Mailbox.On = true
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Leave(ctx)

	sweeps, err := election.New(node, election.Config{Name: "sweep"})
	if err != nil {
		return err
	}
	payments, err := consume.Join(ctx, node, consume.Config{Stream: "PAYMENTS", Group: "payments", KeyToken: 2})
	if err != nil {
		return err
	}

	parts, ctx := errgroup.WithContext(ctx)
	parts.Go(func() error { return node.Serve(ctx, "greet", 8, handle) })
	parts.Go(func() error { return node.Handle(ctx, 8, handle) })
	parts.Go(func() error { return payments.Handle(ctx, apply) })
	parts.Go(func() error { return sweeps.Each(ctx, election.Every(2*time.Second), sweep) })
	parts.Go(func() error {
		<-ctx.Done()
		return pause.For(context.WithoutCancel(ctx), httpStopTime)
	})
	return parts.Wait()
}

// A Ledger compares what was confirmed to the client with what the replicas have done.
type Ledger struct {
	t *testing.T

	mu        sync.Mutex // guards the fields below
	confirmed []string
	done      map[string]int
}

// NewLedger creates the stream that the replicas consume.
func NewLedger(t *testing.T, js jetstream.JetStream, replicas int) *Ledger {
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "PAYMENTS", Subjects: []string{"payments.>"}, Replicas: replicas})
	return &Ledger{t: t, done: map[string]int{}}
}

// Done records that a replica has finished an item.
func (l *Ledger) Done(item string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.done[item]++
}

// StartLoad sends every kind of work to the replicas, until stop is called. join returns a new
// client. Only Reliable and Acked messages may fail, because their receiver may be restarting.
func (l *Ledger) StartLoad(js jetstream.JetStream, join func(fabric.PID) *fabric.Node, replicas []fabric.PID) (stop func()) {
	running, cancel := context.WithCancel(l.t.Context())
	var senders sync.WaitGroup
	repeat := func(kind string, mayFail bool, send func(ctx context.Context, item []byte) error) {
		senders.Go(func() {
			for i := 0; pause.For(running, sendInterval) == nil; i++ {
				item := fmt.Sprint(kind, ".", i)
				if err := send(l.t.Context(), []byte(item)); err == nil {
					l.confirm(item)
				} else if !mayFail {
					l.t.Errorf("%s: %v", item, err)
				}
			}
		})
	}

	client := join("client")
	for i := range 4 {
		repeat(fmt.Sprint("request-", i), false, func(ctx context.Context, item []byte) error {
			_, err := client.Anycast(ctx, "greet", item)
			return err
		})
	}
	repeat("payment", false, func(ctx context.Context, item []byte) error {
		_, err := js.Publish(ctx, "payments."+string(item[len(item)-1:]), item)
		return err
	})
	for _, to := range replicas {
		sender := join("to-" + to) // its Flush is only about this receiver
		repeat("durable-"+string(to), false, func(ctx context.Context, item []byte) error {
			return client.SendMsg(ctx, &fabric.Message{To: to, Mode: fabric.Durable, Data: item})
		})
		repeat("acked-"+string(to), true, func(ctx context.Context, item []byte) error {
			return client.SendMsg(ctx, &fabric.Message{To: to, Mode: fabric.Acked, Data: item})
		})
		repeat("reliable-"+string(to), true, func(ctx context.Context, item []byte) error {
			if err := sender.SendMsg(ctx, &fabric.Message{To: to, Mode: fabric.Reliable, Data: item}); err != nil {
				return err
			}
			return sender.Flush(ctx)
		})
	}

	return func() {
		cancel()
		senders.Wait()
	}
}

func (l *Ledger) confirm(item string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.confirmed = append(l.confirmed, item)
}

// Missing returns the confirmed items that no replica has done.
func (l *Ledger) Missing() (missing []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, item := range l.confirmed {
		if l.done[item] == 0 {
			missing = append(missing, item)
		}
	}
	return missing
}

// Check fails the test if an item was lost or repeated, or a run has omitted rows. All replicas
// must have stopped.
func (l *Ledger) Check() {
	l.t.Helper()
	if missing := l.Missing(); len(missing) > 0 {
		l.t.Errorf("confirmed, and not done: %v", missing)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	rows, kinds := map[string]int{}, map[string]bool{}
	for item, count := range l.done {
		if count > 1 {
			l.t.Errorf("%s was done %d times, want once", item, count)
		}
		if run, _, ok := strings.Cut(item, "/"); ok {
			rows[run]++
		}
		kinds[item[:strings.IndexAny(item, "-.")]] = true
	}
	for run, count := range rows {
		if count != rowsPerRun {
			l.t.Errorf("%s has done %d rows, want %d", run, count, rowsPerRun)
		}
	}
	for _, kind := range []string{"request", "payment", "durable", "acked", "reliable", "run"} {
		if !kinds[kind] {
			l.t.Errorf("no work of the kind %s was done", kind)
		}
	}
}
