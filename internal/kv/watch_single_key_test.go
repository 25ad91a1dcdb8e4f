package kv_test

import (
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// manyKeys is more than a bucket reads without asking which of them have changed.
const manyKeys = 50

// singleKeyWatches are watches of the keys k.0, k.1, ..., each with the record "x".
type singleKeyWatches struct {
	t       *testing.T
	a       *kv.Bucket // that writes
	revs    []uint64
	watches []*watchReplica
}

func watchSingles(t *testing.T, a, b *kv.Bucket, n int) *singleKeyWatches {
	t.Helper()
	s := &singleKeyWatches{t: t, a: a, revs: make([]uint64, n)}
	for i := range n {
		s.put(i, "x")
	}
	for i := range n {
		s.watches = append(s.watches, watch(t, b, s.key(i)))
	}
	for i := range n {
		s.await(i, time.Second, "x")
	}
	return s
}

func (s *singleKeyWatches) key(i int) string { return fmt.Sprint("k.", i) }

func (s *singleKeyWatches) put(i int, value string) {
	s.t.Helper()
	s.revs[i] = put(s.t, s.a, s.key(i), value, s.revs[i])
}

// await waits until the watch of key i knows value, or that there is none if value is empty.
func (s *singleKeyWatches) await(i int, limit time.Duration, value string) time.Duration {
	s.t.Helper()
	want := map[string]string{s.key(i): value}
	if value == "" {
		want = map[string]string{}
	}
	return s.watches[i].await(limit, want)
}

// TestSinglesFindWhatTheFeedMissed: watches of single keys that never hear the feed learn of each change
// within a round, however many they are: of a new record, of a deletion, and of a record whose time is over.
func TestSinglesFindWhatTheFeedMissed(t *testing.T) {
	for _, n := range []int{3, manyKeys} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, conn, _ := opened(t, s)
			nc, _ := connect(t, s)
			deaf := newHandle(t, nc, missesTheFeed)
			all := watchSingles(t, a, deaf, n)
			absent := watch(t, deaf, "k.absent")
			time.Sleep(10 * maxRereadInterval)
			for i := range 4 {
				all.put(0, strconv.Itoa(i))
				all.await(0, maxRereadInterval+time.Second, strconv.Itoa(i))
			}
			putFor(t, a, "k.absent", "1", 4*maxRereadInterval)
			absent.await(maxRereadInterval+time.Second, map[string]string{"k.absent": "1"})
			time.Sleep(4 * maxRereadInterval)
			absent.await(maxRereadInterval+2*time.Second, map[string]string{}) // its time is over, and no marker says so
			natstest.Remove(t, conn, "$KV.fab_test_production."+all.key(1))
			all.await(1, maxRereadInterval+time.Second, "")
			for i := 2; i < n; i++ {
				all.put(i, "y")
			}
			for i := 2; i < n; i++ {
				all.await(i, maxRereadInterval+time.Second, "y")
			}
		})
	}
}

// TestSinglesFindAChangeBetweenTwoReadings changes a key during a read, after the server has replied. The
// next read must find the change.
func TestSinglesFindAChangeBetweenTwoReadings(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := opened(t, s)
		nc, _ := connect(t, s)
		all := watchSingles(t, a, newHandle(t, nc, missesTheFeed), manyKeys)
		other, _ := connect(t, s)
		var listed atomic.Int64
		natstest.Subscribe(t, other, "$JS.API.STREAM.INFO.>", func(*nats.Msg) { listed.Add(1) })
		time.Sleep(4 * maxRereadInterval)
		for i := range 6 {
			for before := listed.Load(); listed.Load() == before; {
				time.Sleep(10 * time.Millisecond) // in fake time
			}
			all.put(i, "y")
			all.await(i, maxRereadInterval+time.Second, "y")
		}
	})
}

// TestSinglesShareReads: the watches of one key cost one read, and those of many keys that do not change cost
// a question now and then.
func TestSinglesShareReads(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := opened(t, s)
		b, _, _ := opened(t, s)
		rev := put(t, a, "s.a", "x", 0)
		var same []*watchReplica
		for range manyKeys {
			same = append(same, watch(t, b, "s.a"))
		}
		watchSingles(t, a, b, manyKeys)
		var reads atomic.Int64
		count, _ := connect(t, s)
		natstest.Subscribe(t, count, "$JS.API.STREAM.>", func(*nats.Msg) { reads.Add(1) })
		time.Sleep(4 * maxRereadInterval)
		reads.Store(0)
		time.Sleep(10 * time.Minute)
		// In each round: a read of s.a, a listing and a question. Every 30 s: each of the many keys.
		if n, most := reads.Load(), int64(10*(60*3/4+2*manyKeys)); n > most {
			t.Errorf("%d calls in ten minutes, want at most %d", n, most)
		}
		put(t, a, "s.a", "y", rev)
		for _, m := range same {
			if took := m.await(time.Second, map[string]string{"s.a": "y"}); took > 10*time.Millisecond {
				t.Errorf("told after %v, want at once", took)
			}
		}
		same[0].w.Close()
		same[1].w.Close()
		same[1].w.Close()
		late := watch(t, b, "s.a")
		late.await(time.Second, map[string]string{"s.a": "y"})
		put(t, a, "s.a", "z", get(t, a, "s.a").Rev)
		for _, m := range append(same[2:], late) {
			m.await(time.Second, map[string]string{"s.a": "z"})
		}
	})
}

// TestSinglesRepairWhatWasForged: a false message of the feed is found out within some rounds, even if it has a
// revision that the stream had long ago.
func TestSinglesRepairWhatWasForged(t *testing.T) {
	for _, n := range []int{3, manyKeys} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, nc, _ := opened(t, s)
			all := watchSingles(t, a, a, n)
			time.Sleep(10 * maxRereadInterval)
			publishChange(t, nc, feed+"."+all.key(0), "forged", all.revs[0]+1)
			publishChange(t, nc, feed+"."+all.key(1), "forged", 1<<62)
			for i := range 2 {
				all.await(i, time.Second, "forged")
			}
			for i := range 2 {
				all.await(i, 3*maxRereadInterval, "x")
			}
		})
	}
}

// TestSinglesAfterAReconnect: all keys are read at once.
func TestSinglesAfterAReconnect(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := opened(t, s)
		nc, link := connect(t, s)
		b := newHandle(t, nc, missesTheFeed)
		all := watchSingles(t, a, b, manyKeys)
		time.Sleep(4 * maxRereadInterval)
		link.Sever()
		time.Sleep(time.Minute)
		for i := range manyKeys {
			all.put(i, "y")
		}
		back := nc.StatusChanged(nats.CONNECTED)
		link.Heal()
		<-back
		b.ResyncWatches()
		for i := range manyKeys {
			if took := all.await(i, maxRereadInterval, "y"); took > 500*time.Millisecond {
				t.Fatalf("%s: known %v after the reconnect, want it read at once", all.key(i), took)
			}
		}
	})
}

func watchRecord(t *testing.T, b *kv.Bucket, key string) *watchReplica {
	t.Helper()
	w := natstest.Must(b.WatchRecord(t.Context(), key))(t)
	t.Cleanup(w.Close)
	return &watchReplica{t: t, w: w, known: map[string]string{}}
}

// After most keys have changed, a resync reads the changes one by one, which takes many seconds.
func TestSinglesAreReadDuringALongResync(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const keys, roundTrip = 200, 100 * time.Millisecond
		a, conn, _ := opened(t, s)
		b, _, link := opened(t, s)
		all := &singleKeyWatches{t: t, a: a, revs: make([]uint64, keys)}
		for i := range keys {
			all.watches = append(all.watches, watchRecord(t, b, all.key(i)))
		}
		time.Sleep(3 * maxRereadInterval)
		for i := range keys - 10 {
			all.put(i, "x")
		}
		link.Delay(roundTrip)
		time.Sleep(maxRereadInterval + 5*roundTrip) // the resync has now read the first keys

		all.put(0, "changed")
		all.await(0, 3*roundTrip, "changed")
		natstest.Remove(t, conn, "$KV.fab_test_production."+all.key(1))
		all.await(1, 3*roundTrip, "")
		put(t, a, "k.new", "x", 0)
		added := watchRecord(t, b, "k.new")
		added.await(3*roundTrip, map[string]string{"k.new": "x"})

		// What the resync has read earlier must not replace any of that.
		for end := time.Now().Add(keys * roundTrip); time.Now().Before(end) && !t.Failed(); time.Sleep(roundTrip) {
			all.await(0, 0, "changed")
			all.await(1, 0, "")
			added.await(0, map[string]string{"k.new": "x"})
		}
	})
}

// A resync reads keys, which are then deleted and get new watches before it ends. Those watches
// have never known the records, and must not get them from the resync.
func TestResyncDoesNotBringBackADeletedRecord(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const keys, deleted, roundTrip = 320, 30, 100 * time.Millisecond
		a, conn, _ := opened(t, s)
		b, _, link := opened(t, s)
		all := &singleKeyWatches{t: t, a: a, revs: make([]uint64, keys)}
		for i := range keys {
			all.put(i, "x")
			all.watches = append(all.watches, watchRecord(t, b, all.key(i)))
			all.await(i, time.Second, "x")
		}

		link.Delay(roundTrip)
		b.ResyncWatches()
		time.Sleep(5 * roundTrip) // half of the keys have been read, in random order
		for i := range deleted {
			all.watches[i].w.Close()
			natstest.Remove(t, conn, "$KV.fab_test_production."+all.key(i))
			all.watches[i] = watchRecord(t, b, all.key(i))
		}
		time.Sleep(10 * roundTrip)
		for i := range deleted {
			all.await(i, 0, "")
		}
	})
}

// A challenger ignores a record that seems old, so a read that may be stale must not erase its time.
func TestWatchRecordKeepsTheTimeOfItsRead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		natstest.Must(b.Put(t.Context(), kv.Write{Key: "k.1", Value: []byte("x"), TTL: time.Second}))(t)
		w := natstest.Must(b.WatchRecord(t.Context(), "k.1"))(t)
		defer w.Close()

		// The resync finds no record, which it does not believe yet.
		time.Sleep(3 * time.Second)
		b.ResyncWatches()
		time.Sleep(100 * time.Millisecond)

		if got, _ := w.Take(); len(got) != 1 || got[0].Stored.IsZero() {
			t.Errorf("Take = %+v, want one entry with the time at which it was stored", got)
		}
	})
}
