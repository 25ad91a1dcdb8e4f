package mail

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// withHighNumbers runs f with a store on server 0, whose replicated mail stream must be recreated.
func withHighNumbers(t *testing.T, f func(t *testing.T, c *memcluster.Cluster, store *Store)) {
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		store := New(c.Connect(0), testConfig())
		cfg := store.mailConfig()
		cfg.Replicas = memcluster.Size
		cfg.FirstSeq = maxSeq + 1
		natstest.CreateStream(t, store.js, cfg)
		time.Sleep(time.Second)
		f(t, c, store)
	})
}

// recreateWithin calls Recreate for a fabric without processes.
func recreateWithin(t *testing.T, store *Store, timeout time.Duration) error {
	up := func(context.Context) (map[string]bool, error) { return nil, nil }
	provide := func(context.Context) error { return nil }
	_, err := store.Recreate(natstest.Within(t, timeout), false, up, provide)
	return err
}

// A staleInfoClient reads one stream through another server, as when that server replies first.
type staleInfoClient struct {
	jetstream.JetStream
	cutOff jetstream.JetStream
	stream string
}

func (c staleInfoClient) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if name == c.stream {
		return c.cutOff.Stream(ctx, name)
	}
	return c.JetStream.Stream(ctx, name)
}

func TestRecreateKeepsMailThatAReplicaLacks(t *testing.T) {
	natstest.Long(t)
	const cutOff = 2
	for _, tt := range []struct {
		name   string
		leader int
		wait   time.Duration
	}{
		{"a replica without a leader replies", 0, 15 * time.Second},
		{"a deposed leader replies", cutOff, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withHighNumbers(t, func(t *testing.T, c *memcluster.Cluster, store *Store) {
				ctx, js := natstest.Within(t, time.Hour), store.js
				store.js = staleInfoClient{js, natstest.JetStream(t, c.Connect(cutOff)), store.mailName()}
				c.MoveLeaders(tt.leader)
				c.Isolate(cutOff)
				c.ResetRoutes()
				c.AwaitLeaders()
				natstest.Must(js.Publish(ctx, "m.b.a", nil))(t)
				time.Sleep(tt.wait)

				if err := recreateWithin(t, store, 3*time.Second); err == nil {
					t.Error("Recreate succeeded, want it to wait for the message")
				}
				if got := natstest.Must(js.Stream(ctx, store.mailName()))(t).CachedInfo().State.Msgs; got != 1 {
					t.Errorf("the stream has %d messages, want 1", got)
				}
			})
		})
	}
}

// A lostCloseClient loses the reply to the update that closes a stream, as an election does.
type lostCloseClient struct{ jetstream.JetStream }

func (c lostCloseClient) UpdateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	st, err := c.JetStream.UpdateStream(ctx, cfg)
	if cfg.MaxBytes == closedBytes {
		return nil, context.DeadlineExceeded
	}
	return st, err
}

func TestRecreateReopensAfterALostReply(t *testing.T) {
	natstest.Long(t)
	withHighNumbers(t, func(t *testing.T, _ *memcluster.Cluster, store *Store) {
		store.js = lostCloseClient{store.js}

		if err := recreateWithin(t, store, time.Minute); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Recreate = %v, want a timeout", err)
		}
		if _, err := store.js.Publish(natstest.Within(t, time.Minute), "m.b.a", nil); err != nil {
			t.Errorf("Publish = %v, want the stream to be open again", err)
		}
	})
}

func TestRecreateReplacesAnEmptyReplicatedStream(t *testing.T) {
	natstest.Long(t)
	withHighNumbers(t, func(t *testing.T, _ *memcluster.Cluster, store *Store) {
		natstest.Check(t, recreateWithin(t, store, time.Minute))

		ack := natstest.Must(store.js.Publish(natstest.Within(t, time.Minute), "m.b.a", nil))(t)
		if ack.Sequence > maxSeq {
			t.Errorf("the first sequence is %d, want at most %d", ack.Sequence, maxSeq)
		}
	})
}

// A lostReplyClient loses one reply to a step of the replacement, which the server has carried out.
type lostReplyClient struct {
	jetstream.JetStream
	step string
	lost atomic.Bool
}

func (c *lostReplyClient) reply(ctx context.Context, step string, err error) error {
	if step != c.step || c.lost.Swap(true) {
		return err
	}
	<-ctx.Done()
	return ctx.Err()
}

func (c *lostReplyClient) UpdateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	st, err := c.JetStream.UpdateStream(ctx, cfg)
	return st, c.reply(ctx, "close", err)
}

func (c *lostReplyClient) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	st, err := c.JetStream.Stream(ctx, name)
	if err == nil && st.CachedInfo().Config.MaxBytes == closedBytes {
		err = c.reply(ctx, "poll", nil)
	}
	return st, err
}

func (c *lostReplyClient) CreateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	st, err := c.JetStream.CreateStream(ctx, cfg)
	return st, c.reply(ctx, "create", err)
}

// A lost reply must neither keep senders out until the caller's deadline, nor end the call before
// it has recreated the mailboxes.
func TestRecreateCompletesDespiteALostReply(t *testing.T) {
	natstest.Long(t)
	for _, step := range []string{"close", "poll", "create"} {
		t.Run(step, func(t *testing.T) {
			withHighNumbers(t, func(t *testing.T, _ *memcluster.Cluster, store *Store) {
				client := &lostReplyClient{JetStream: store.js, step: step}
				store.js = client

				natstest.Check(t, recreateWithin(t, store, drainTimeout+5*time.Second))

				if !client.lost.Load() {
					t.Error("no reply was lost")
				}
				ack := natstest.Must(store.js.Publish(natstest.Within(t, time.Minute), "m.b.a", nil))(t)
				if ack.Sequence > maxSeq {
					t.Errorf("the first sequence is %d, want at most %d", ack.Sequence, maxSeq)
				}
			})
		})
	}
}

// A slowDeleteClient is a server with a slow disk. It reports a stream as missing at once, but
// removes its directory later, together with any stream that has been created there meanwhile.
type slowDeleteClient struct {
	jetstream.JetStream
	finished chan struct{}
}

func (c slowDeleteClient) DeleteStream(ctx context.Context, name string) error {
	err := c.JetStream.DeleteStream(ctx, name)
	time.AfterFunc(2*requestTimeout, func() {
		defer close(c.finished)
		_ = c.JetStream.DeleteStream(context.WithoutCancel(ctx), name) // there should be none
	})

	select {
	case <-c.finished:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestRecreateWaitsForASlowDeletion(t *testing.T) {
	natstest.Long(t)
	withHighNumbers(t, func(t *testing.T, _ *memcluster.Cluster, store *Store) {
		client := slowDeleteClient{JetStream: store.js, finished: make(chan struct{})}
		store.js = client

		natstest.Check(t, recreateWithin(t, store, time.Minute))
		<-client.finished

		if _, err := store.js.Publish(natstest.Within(t, time.Minute), "m.b.a", nil); err != nil {
			t.Errorf("Publish = %v, want the new stream to work", err)
		}
	})
}
