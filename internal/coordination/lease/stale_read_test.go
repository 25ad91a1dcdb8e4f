package lease_test

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A deposed server can keep reporting a record as absent, while the current one refuses every write that relies
// on that. The writer must back off, and must succeed once the reads are current again.

// whileReadsAreStale calls begin, reports every record as absent for a second, and checks the number of reads.
func whileReadsAreStale(t *testing.T, s *natstest.Server, begin func()) {
	t.Helper()
	const tooMany = 100
	var reads atomic.Int64
	stop := s.Intercept("$JS.API.STREAM.MSG.GET.>", func([]byte) []byte {
		if reads.Add(1) > tooMany {
			return nil // fake time would never pass in a busy loop
		}
		return []byte(`{"error":{"code":404,"err_code":10037}}`)
	})
	begin()
	time.Sleep(time.Second)
	stop()
	if n := reads.Load(); n == 0 || n > tooMany {
		t.Errorf("%d stale reads in a second, want 1 to %d", n, tooMany)
	}
}

func TestCandidateBacksOffWhileReadsAreStale(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		release(t, acquire(t, a, "c.e.x", 0))
		won := make(chan *lease.Grant, 1)
		whileReadsAreStale(t, s, func() { acquireInBackground(t, b, 0, won) })
		release(t, <-won)
		leave(t, a, b)
	})
}

func TestStartBacksOffWhileReadsAreStale(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		leave(t, start(t, s, "a"))
		link, nc := connect(t, s)
		b, p := opened(t, nc), &proc{nil, link, nc}
		started := make(chan error, 1)
		whileReadsAreStale(t, s, func() {
			go func() {
				var err error
				p.Session, err = lease.Start(within(t, time.Minute), b, config(t, "a"))
				started <- err
			}()
		})
		natstest.Check(t, <-started)
		leave(t, p)
	})
}

// serveFromBefore makes the server read like a leader that was deposed when the stream's last
// revision was last. It has no later records, and refuses writes that are guarded by one.
func (s *simServer) serveFromBefore(last uint64) {
	s.setScript(func(m message) bool {
		guard, _ := strconv.ParseUint(m.value("Nats-Expected-Last-Subject-Sequence"), 10, 64)
		switch {
		case guard > last:
			s.reply(m.reply, wrongLast(0))
		case strings.HasPrefix(m.subject, "$JS.API."):
			current, past := s.bucket, *s.bucket
			past.last, past.keys = last, maps.Clone(current.keys)
			maps.DeleteFunc(past.keys, func(_ string, r simRecord) bool { return r.seq > last })
			s.bucket = &past
			s.serve(m)
			s.bucket = current
		default:
			return false
		}
		return true
	})
}

func (s *simServer) lastRevision() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bucket.last
}

// A deposed server replies for up to 20 s as if a new claim did not exist.
func TestStaleWindow(t *testing.T) {
	const staleFor = 20 * time.Second
	run := func(name string, f func(t *testing.T, w *simWorld, g *lease.Grant, before uint64)) {
		t.Run(name, func(t *testing.T) {
			scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
				a := crashAtEnd(t, w.join(t, "a", simLongest))
				before := w.s.lastRevision()
				g := acquire(t, a, "c.e.x", 0)
				time.Sleep(10 * time.Millisecond) // the holder reads its claim
				f(t, w, g, before)
			})
		})
	}

	run("the term goes on", func(t *testing.T, w *simWorld, g *lease.Grant, before uint64) {
		w.s.serveFromBefore(before)
		time.Sleep(staleFor)
		w.s.setScript(nil)
		time.Sleep(staleFor)
		natstest.Check(t, context.Cause(g.Context()))
	})
	run("a release is retried", func(t *testing.T, w *simWorld, g *lease.Grant, before uint64) {
		w.s.serveFromBefore(before)
		time.AfterFunc(staleFor, func() { w.s.setScript(nil) })
		release(t, g)
		if holder := w.s.holder("x"); holder.PID != "" {
			t.Errorf("after the release, %s holds the claim", holder.PID)
		}
	})
	run("a claim that is really lost ends the term sooner", func(t *testing.T, w *simWorld, g *lease.Grant, _ uint64) {
		w.s.after(0, func() { delete(w.s.bucket.keys, "c.e.x") })
		natstest.AwaitWithin(t, 2*kv.Reread, "the end of the term", g.Context().Done())
	})
}

// The watches of many keys read only recent changes. They must not skip one that a deposed server
// has hidden for several resyncs after a reconnect.
func TestManyWatchesOutlastTheStaleWindow(t *testing.T) {
	scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
		s, b := w.s, w.open(t, "a", simLongest)
		var watch *kv.Watch
		for i := range 40 {
			watch = natstest.Must(b.WatchRecord(t.Context(), fmt.Sprint("c.e.x", i)))(t)
			defer watch.Close()
		}
		time.Sleep(time.Minute)

		before := s.lastRevision()
		s.after(0, func() { s.bucket.store("c.e.x39", simRecord{value: []byte("new"), stored: time.Now()}) }) // without a notification
		time.Sleep(time.Millisecond)
		natstest.Must(b.Put(t.Context(), kv.Write{Key: "d.g.later", Value: []byte("v")}))(t)
		s.serveFromBefore(before)
		b.ResyncWatches()
		time.Sleep(20 * time.Second)
		s.setScript(nil)

		time.Sleep(2 * kv.Reread)
		if entries, _ := watch.Take(); len(entries) != 1 || string(entries[0].Value) != "new" {
			t.Errorf("the watch has %+v, want the new record", entries)
		}
	})
}
