package lease_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func deleteBucket(t *testing.T, nc *nats.Conn) {
	t.Helper()
	if _, err := nc.Request("$JS.API.STREAM.DELETE.KV_fab_test_production", nil, 2*time.Second); err != nil {
		t.Fatalf("delete the bucket: %v", err)
	}
	time.Sleep(time.Millisecond) // the server removes the files in the background
}

// A process waits for the lease of the process that had its PID, and somebody deletes the bucket. The process joins
// in the new bucket, and its first claim there does not cost it its lease.
func TestBucketVanishesWhileAPIDIsAwaited(t *testing.T) {
	for name, others := range map[string]bool{"nobody else": false, "others": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			start(t, s, "a").crash()
			if others {
				b := start(t, s, "b")
				defer leave(t, b)
			}
			time.AfterFunc(time.Second, func() { deleteBucket(t, s.Connect()) })
			a := start(t, s, "a")
			defer leave(t, a)
			hold := held(t, a)
			g := natstest.Must(a.Claim("c.e.x").Acquire(within(t, time.Minute), 0))(t)
			if !hold.Valid(0) {
				t.Error("the lease was lost because of a claim")
			}
			release(t, g)
		})
	}
}

func TestBucketVanishesBeforeThePIDIsTaken(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, nc := connect(t, s)
		b := opened(t, nc)
		deleteBucket(t, nc)
		a := startIn(t, b, config(t, "a"))
		natstest.Check(t, a.Leave(within(t, time.Second)))
	})
}
