package kv_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// TestClosedWhileDisconnected lets another process close the bucket while this one is disconnected, so that it gets
// no notification. Its first write afterwards must fail with ErrReplaced.
func TestClosedWhileDisconnected(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, nc, link := opened(t, s)
		other, _, _ := opened(t, s)
		put(t, b, "k", "x", 0)
		link.Sever()
		time.Sleep(time.Second)
		put(t, other, "b", `{"key":"b","created":"0001-01-01T00:00:00Z","lease_ms":5000}`, get(t, other, "b").Rev)
		back := nc.StatusChanged(nats.CONNECTED)
		link.Heal()
		<-back
		if rev, err := b.Put(within(t, time.Second), kv.Write{Key: "j", Value: []byte("x")}); !errors.Is(err, kv.ErrReplaced) {
			t.Errorf("Put = %d, %v, want ErrReplaced", rev, err)
		}
	})
}

// An old backup was put in the server's place, and thousands of revisions are missing. A member skips them with few
// records of the key b: the history keeps these, and would forget everything else.
func TestManyRevisionsAreSkipped(t *testing.T) {
	natstest.Long(t)
	for name, c := range map[string]struct {
		pid     string
		missing uint64
		most    int64
	}{
		"pages":       {"a", 5000, 2}, // one closes the bucket, and one opens it
		"without PID": {"", 50, 160},  // one for each missing revision, and twice as many for headroom
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b, nc, _ := opened(t, s, func(cfg *kv.Config) { cfg.PID = c.pid })
			rev := put(t, b, "k", "x", 0)
			var records atomic.Int64
			natstest.Subscribe(t, nc, feed+".b", func(*nats.Msg) { records.Add(1) })
			stop := s.Intercept("$JS.API.STREAM.MSG.GET."+stream, func([]byte) []byte {
				return fmt.Appendf(nil, `{"message":{"subject":"$KV.fab_test_production.k","seq":%d,"data":"eA=="}}`, rev+c.missing)
			})
			get(t, b, "k")
			stop()
			if _, err := b.Put(t.Context(), kv.Write{Key: "j", Value: []byte("x")}); !errors.Is(err, kv.ErrReplaced) {
				t.Fatalf("Put = %v, want ErrReplaced", err)
			}
			if _, err := b.Put(t.Context(), kv.Write{Key: "m", Value: []byte("x")}); !errors.Is(err, kv.ErrReplaced) || get(t, b, "m").Rev != 0 {
				t.Errorf("Put = %v, and the record is %+v; want ErrReplaced and none", err, get(t, b, "m"))
			}
			open(t, b)
			if got := put(t, b, "l", "x", 0); got <= rev+c.missing {
				t.Errorf("the next revision is %d, want above %d", got, rev+c.missing)
			}
			time.Sleep(2 * time.Second)
			if e := get(t, b, bucketkey.Trial("a")); e.Rev != 0 {
				t.Errorf("revision %d of %s stays", e.Rev, e.Key)
			}
			if n := records.Load(); n > c.most {
				t.Errorf("%d records of b, want at most %d", n, c.most)
			}
		})
	}
}

// A process that has not opened the bucket, such as one that only evicts members, has nothing to lose when the bucket
// goes back in time. It goes on to write.
func TestRollbackSeenByAPassiveProcess(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		opened(t, s)
		nc, _ := connect(t, s)
		b := newHandle(t, nc)
		stop := s.Intercept("$JS.API.STREAM.MSG.GET."+stream, func([]byte) []byte {
			return fmt.Appendf(nil, `{"message":{"subject":"$KV.fab_test_production.k","seq":%d,"data":"eA=="}}`, uint64(1)<<62)
		})
		get(t, b, "k")
		stop()
		put(t, b, "l", "x", 0)
	})
}
