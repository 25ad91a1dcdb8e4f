package consume

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// beginWithoutStartRecord stores a cursor as release 0.2.0 has, which implies 1,024 partitions.
func (b *fixture) beginWithoutStartRecord() {
	b.t.Helper()
	const record = `{"stream":"ORDERS","created":"2026-01-01T00:00:00Z","key_token":2,"seq":111,"pid":"a"}`
	bucket := inside.Host(b.node("old")).Session.Bucket()
	natstest.Must(bucket.Put(b.t.Context(), kv.Write{Key: consumerecord.CursorKey("g", 0), Value: []byte(record)}))(b.t)
}

// beginWithManyPartitions stores a start record as release 0.3.0 has, with 1,024 partitions.
func (b *fixture) beginWithManyPartitions() {
	b.t.Helper()
	bucket := inside.Host(b.node("old")).Session.Bucket()
	natstest.Must(bucket.Put(b.t.Context(), kv.Write{Key: consumerecord.StartKey("g"), Value: []byte(`{"partitions":1024,"level":3}`)}))(b.t)
}

// A new group needs no request for each partition before its first message.
func TestNewGroupStartsWithFewRequests(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		nc := b.s.Connect()
		b.send("ada")
		n := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "a", Conn: nc}))(t)
		defer n.Leave(natstest.Within(t, time.Hour))
		js := natstest.JetStream(t, nc)
		before := nc.Stats().OutMsgs
		c := natstest.Must(Join(t.Context(), n, Config{Stream: "ORDERS", Group: "g", Output: b.bills(nil), JetStream: js}))(t)
		ctx, stop := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer stop()
		var sent uint64
		c.Handle(ctx, func(context.Context, *Message) error { sent = nc.Stats().OutMsgs - before; stop(); return nil })
		if sent == 0 || sent > 100 {
			t.Errorf("the first message came after %d requests, or not within 0.2 s", sent)
		}
	})
}

// Many partitions move, and few have had messages. A partition costs one write for its fence, and one for its cursor.
func TestMoveCostsTwoWritesPerPartition(t *testing.T) {
	natstest.Slow(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.beginWithManyPartitions()
		a, c := b.join("a", Config{}, nil), b.join("b", Config{}, nil)
		writes := func() uint64 {
			b.publish(20, 20)
			b.await(b.sent)
			time.Sleep(2 * DefaultSaveEvery)
			info, _, err := c.bucket.Inspect(t.Context())
			natstest.Check(t, err)
			return info.State.LastSeq
		}
		writes() // the first records are stored, so the next messages leave the cursors of idle partitions behind
		before := writes()
		a.stop()
		n := writes() - before
		if t.Log(n, "writes"); n > consumerecord.LegacyPartitions+100 {
			t.Errorf("half of %d partitions have moved with %d writes", consumerecord.LegacyPartitions, n)
		}
		b.noRepeats()
	})
}

// Handled messages are purged after an orderly stop. The next member does not count them as lost.
func TestPurgedHandledMessagesAreNotCountedAsLost(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(1, 1)
		a := b.join("a", Config{}, nil)
		time.Sleep(2 * DefaultSaveEvery) // each partition has a record now
		b.publish(5, 1)
		b.await(b.sent)
		a.stop()
		natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").Purge(t.Context()))
		b.publish(1, 1)
		a = b.join("a", Config{}, nil)
		b.await(b.sent)
		if a.stop(); a.Stats().Lost != 0 {
			t.Errorf("Lost = %d, want 0", a.Stats().Lost)
		}
	})
}
