package kv_test

import (
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A watchReplica is the state that a reader has built from a watch.
type watchReplica struct {
	t      *testing.T
	w      *kv.Watch
	known  map[string]string
	synced bool
}

func watch(t *testing.T, b *kv.Bucket, pattern string) *watchReplica {
	t.Helper()
	w := natstest.Must(b.Watch(t.Context(), pattern))(t)
	t.Cleanup(w.Close)
	return &watchReplica{t: t, w: w, known: map[string]string{}}
}

// watchSome is watch for the keys that are wanted. It returns when the watch has read them.
func watchSome(t *testing.T, b *kv.Bucket, pattern string, wanted func(key string) bool) (*kv.Watch, *watchReplica) {
	t.Helper()
	w := natstest.Must(b.WatchSome(t.Context(), pattern, wanted))(t)
	t.Cleanup(w.Close)
	<-w.Synced()
	return w, &watchReplica{t: t, w: w, known: map[string]string{}}
}

func (m *watchReplica) take() {
	var entries []kv.Entry
	entries, m.synced = m.w.Take()
	for _, e := range entries {
		if e.Value == nil {
			delete(m.known, e.Key)
		} else {
			m.known[e.Key] = string(e.Value)
		}
	}
}

// await waits until the reader knows what is wanted, and returns how long it took.
func (m *watchReplica) await(limit time.Duration, want map[string]string) time.Duration {
	m.t.Helper()
	began := time.Now()
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	for {
		m.take()
		if m.synced && maps.Equal(m.known, want) {
			return time.Since(began)
		}
		select {
		case <-m.w.Changed():
		case <-timeout.C:
			m.t.Errorf("after %v the watch knows %v, want %v", limit, m.known, want)
			return limit
		}
	}
}

// maxRereadInterval is the longest time between two full reads of a watch.
const maxRereadInterval = kv.Reread * 6 / 5

func TestWatchIsNotified(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := opened(t, s)
		one := put(t, a, "s.a", "1", 0)
		put(t, a, "c.a", "x", 0)
		b, _, _ := opened(t, s)
		all, exact := watch(t, b, "s.*"), watch(t, b, "s.b")
		all.await(time.Second, map[string]string{"s.a": "1"})
		exact.await(time.Second, map[string]string{})
		put(t, a, "s.a", "2", one)
		put(t, a, "s.b", "3", 0)
		if took := all.await(time.Second, map[string]string{"s.a": "2", "s.b": "3"}); took > 10*time.Millisecond {
			t.Errorf("told after %v, want at once", took)
		}
		exact.await(time.Second, map[string]string{"s.b": "3"})
	})
}

// TestWatchRereadsWhatChanged: a watch that misses the feed finds every change, among few keys and among more than it
// reads one after the other.
func TestWatchRereadsWhatChanged(t *testing.T) {
	for _, others := range []int{0, 100} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, conn, _ := opened(t, s)
			want := map[string]string{"s.a": "1", "s.b": "1", "s.c": "1"}
			rev := put(t, a, "s.a", "1", 0)
			put(t, a, "s.b", "1", 0)
			putFor(t, a, "s.c", "1", 5*maxRereadInterval)
			revs := make([]uint64, others)
			renew := func(i int) {
				key := fmt.Sprint("s.other", i)
				revs[i] = put(t, a, key, "x", revs[i])
				want[key] = "x"
			}
			for i := range others {
				renew(i)
			}
			nc, _ := connect(t, s)
			m := watch(t, newHandle(t, nc, missesTheFeed), "s.*")
			m.await(time.Second, want)
			time.Sleep(4 * maxRereadInterval)
			for i := range others {
				renew(i)
			}
			put(t, a, "s.a", "2", rev)
			put(t, a, "s.d", "1", 0)
			natstest.Remove(t, conn, "$KV.fab_test_production.s.b")
			want["s.a"], want["s.d"] = "2", "1"
			delete(want, "s.b")
			m.await(maxRereadInterval, want)
			delete(want, "s.c") // its time is over
			m.await(3*maxRereadInterval, want)
		})
	}
}

// TestWatchReadsLittle: a watch of many keys that do not change, and one of many of which
// the feed tells, do not read them all each time.
func TestWatchReadsLittle(t *testing.T) {
	natstest.Slow(t)
	const keys = 200
	for renewed, most := range map[bool]int64{
		false: 4 * keys, // all of them, each half a minute, and some
		true:  0,        // the feed tells of more than would be read one by one
	} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, _, _ := opened(t, s)
			var revs [keys]uint64
			renew := func() {
				for i := range revs {
					revs[i] = put(t, a, fmt.Sprint("s.", i), "x", revs[i])
				}
			}
			renew()
			b, _, _ := opened(t, s)
			m := watch(t, b, "s.*")
			m.take()
			time.Sleep(4 * maxRereadInterval)
			var reads atomic.Int64
			count, _ := connect(t, s)
			natstest.Subscribe(t, count, "$JS.API.STREAM.MSG.GET.>", func(*nats.Msg) { reads.Add(1) })
			for range 60 {
				if renewed {
					renew()
				}
				time.Sleep(time.Second)
				m.take()
			}
			if n := reads.Load(); n > most {
				t.Errorf("renewed %t: %d records were read in a minute, want at most %d of %d", renewed, n, most, keys)
			}
		})
	}
}

func TestWatchRepairsWhatWasForged(t *testing.T) {
	for _, after := range []time.Duration{0, 4 * maxRereadInterval} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, nc, _ := opened(t, s)
			rev := put(t, a, "s.a", "true", 0)
			m := watch(t, a, "s.*")
			m.await(time.Second, map[string]string{"s.a": "true"})
			time.Sleep(after)
			for _, key := range []string{"s.a", "s.b"} {
				publishChange(t, nc, feed+"."+key, "forged", 1<<62)
			}
			m.await(time.Second, map[string]string{"s.a": "forged", "s.b": "forged"}) // the next read corrects a forged notification
			m.await(3*maxRereadInterval, map[string]string{"s.a": "true"})
			put(t, a, "s.a", "newer", rev)
			if took := m.await(time.Second, map[string]string{"s.a": "newer"}); took > 10*time.Millisecond {
				t.Errorf("told after %v, want at once: the forged revision is forgotten", took)
			}
		})
	}
}

func TestWatchIgnoresWhatIsOldOrNoChange(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		rev := put(t, a, "s.a", "true", 0)
		m := watch(t, a, "s.*")
		m.await(time.Second, map[string]string{"s.a": "true"})
		for _, sequence := range []string{"", "x", "-1", strconv.FormatUint(rev, 10), strconv.FormatUint(rev-1, 10)} {
			msg := nats.NewMsg(feed + ".s.a")
			msg.Data = []byte("old")
			msg.Header.Set("Fab-Guard", "0")
			msg.Header.Set("Nats-Sequence", sequence)
			natstest.PublishMsg(t, nc, msg)
		}
		// The server appends its own value to one that the writer put there.
		msg := nats.NewMsg("$KV.fab_test_production.s.b")
		msg.Data = []byte("b")
		msg.Header.Set("Fab-Guard", "0")
		msg.Header.Set("Nats-Sequence", strconv.FormatUint(1<<62, 10))
		natstest.Must(nc.RequestMsg(msg, time.Second))(t)
		m.await(time.Second, map[string]string{"s.a": "true", "s.b": "b"})
		put(t, a, "s.b", "c", get(t, a, "s.b").Rev)
		if took := m.await(time.Second, map[string]string{"s.a": "true", "s.b": "c"}); took > 10*time.Millisecond {
			t.Errorf("told after %v, want at once", took)
		}
	})
}

func TestWatchSeesKeysVanish(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		putFor(t, a, "s.a", "1", 10*time.Second)
		put(t, a, "s.b", "2", 0)
		m := watch(t, a, "s.*")
		m.await(time.Second, map[string]string{"s.a": "1", "s.b": "2"})
		m.await(10*time.Second+2*maxRereadInterval, map[string]string{"s.b": "2"}) // no marker says so: it is read
		natstest.Remove(t, nc, "$KV.fab_test_production.s.b")
		m.await(time.Second, map[string]string{})
		put(t, a, "s.b", "3", get(t, a, "s.b").Rev)
		m.await(time.Second, map[string]string{"s.b": "3"})
	})
}

func TestWatchAfterAReconnect(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := opened(t, s)
		b, nc, link := opened(t, s)
		m := watch(t, b, "s.*")
		m.await(time.Second, map[string]string{})
		link.Sever()
		put(t, a, "s.a", "1", 0)
		time.Sleep(time.Minute)
		back := nc.StatusChanged(nats.CONNECTED)
		link.Heal()
		<-back
		b.ResyncWatches()
		if took := m.await(maxRereadInterval, map[string]string{"s.a": "1"}); took > 250*time.Millisecond {
			t.Errorf("known %v after the reconnect, want it read at once", took)
		}
	})
}

// publishChange publishes a change notification for a key.
func publishChange(t *testing.T, nc *nats.Conn, subject, value string, rev uint64) {
	t.Helper()
	msg := nats.NewMsg(subject)
	msg.Data = []byte(value)
	msg.Header.Set("Fab-Guard", "0")
	msg.Header.Set("Nats-Sequence", strconv.FormatUint(rev, 10))
	natstest.PublishMsg(t, nc, msg)
}

// If a reading of all keys fails, the next reading is of all keys, too, and not only of those that have changed.
func TestWatchReadsAllAgainAfterAFailure(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		put(t, a, "s.a", "1", 0)
		put(t, a, "s.b", "1", 0)
		var fails atomic.Bool  // the next read of a record
		var reads atomic.Int64 // of the newest record of a key, since then
		s.RelayAPI(func(m *nats.Msg) bool {
			if strings.Contains(m.Subject, "STREAM.MSG.GET") && fails.CompareAndSwap(true, false) {
				reads.Store(0)
				m.Respond([]byte(`{"error":{"code":503,"err_code":10008,"description":"temporarily unavailable"}}`))
				return true
			}
			if strings.Contains(string(m.Data), "last_by_subj") {
				reads.Add(1)
			}
			return false
		})
		b := newHandle(t, nc, viaRelay)
		m := watch(t, b, "s.*")
		m.await(time.Second, map[string]string{"s.a": "1", "s.b": "1"})
		time.Sleep(4 * maxRereadInterval)
		fails.Store(true)
		b.ResyncWatches()
		time.Sleep(2 * time.Second)
		if fails.Load() {
			t.Error("no read has failed")
		}
		if n := reads.Load(); n < 2 {
			t.Errorf("after a reading that failed, %d of 2 keys were read", n)
		}
	})
}

// A deletion of which the feed does not tell is newer than what was just learned, and
// nothing from the past.
func TestWatchBelievesADeletionThatIsNewer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		b := newHandle(t, nc, func(c *kv.Config) { c.Feed = "told" })
		m := watch(t, b, "s.*")
		m.await(time.Second, map[string]string{})
		time.Sleep(2 * maxRereadInterval)
		publishChange(t, nc, "told.s.a", "1", put(t, a, "s.a", "1", 0))
		m.await(time.Second, map[string]string{"s.a": "1"})
		natstest.Remove(t, nc, "$KV.fab_test_production.s.a")
		for range 2 { // both readings come soon after the record was learned
			b.ResyncWatches()
			time.Sleep(kv.Reread * 9 / 10)
		}
		m.await(maxRereadInterval, map[string]string{})
		for range 3 {
			time.Sleep(maxRereadInterval)
			if entries, _ := m.w.Take(); len(entries) != 0 {
				t.Errorf("later the watch takes %v, want nothing", entries)
			}
		}
	})
}

func TestWatchBeforeTheBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		m := watch(t, newHandle(t, nc), "s.*")
		m.await(time.Second, map[string]string{})
		a, _, _ := opened(t, s)
		put(t, a, "s.a", "1", 0)
		m.await(maxRereadInterval, map[string]string{"s.a": "1"})
		deleteBucket(t, nc)
		m.await(2*maxRereadInterval, map[string]string{})
		b, _, _ := opened(t, s)
		put(t, b, "s.a", "2", 0)
		m.await(maxRereadInterval, map[string]string{"s.a": "2"})
	})
}

func TestWatchTakesTheNewestOnly(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := opened(t, s)
		m := watch(t, a, ">")
		<-m.w.Synced()
		m.take() // the bucket's own record

		rev := uint64(0)
		for i := range 100 {
			rev = put(t, a, "k", strconv.Itoa(i), rev)
		}
		time.Sleep(time.Second)

		entries, synced := m.w.Take()
		if !synced {
			t.Error("the watch is no longer synced")
		}
		if len(entries) != 1 {
			t.Fatalf("Take = %v, want one entry", entries)
		}
		if e := entries[0]; e.Key != "k" || string(e.Value) != "99" || e.Rev != rev {
			t.Errorf("Take has %s = %s at revision %d, want k = 99 at %d", e.Key, e.Value, e.Rev, rev)
		}
	})
}

// TestWatchSome: at first only what is wanted is read; the rest follows when it changes or is asked for.
func TestWatchSome(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		revs := map[string]uint64{}
		for i := range 10 {
			key := fmt.Sprint("k.", i)
			revs[key] = put(t, b, key, "v", 0)
		}
		w, m := watchSome(t, b, "k.*", func(key string) bool { return key == "k.3" })
		want := map[string]string{"k.3": "v"}
		m.await(time.Second, want)
		time.Sleep(15 * time.Second) // it has looked again
		m.await(time.Second, want)
		if !w.Has("k.3") || w.Has("k.4") {
			t.Error("Has does not tell what is known")
		}
		w.RequestRead("k.4")
		want["k.4"] = "v"
		m.await(time.Second, want)
		put(t, b, "k.5", "new", revs["k.5"])
		want["k.5"] = "new"
		m.await(time.Second, want)
		for key := range revs {
			if want[key] == "" {
				want[key] = "v"
			}
		}
		m.await(2*time.Minute, want)
	})
}

// TestAskDuringOutage: what a watch was asked for is read when the server answers again.
func TestAskDuringOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		put(t, b, "k.4", "v", 0)
		w, m := watchSome(t, b, "k.*", func(string) bool { return false })
		time.Sleep(15 * time.Second) // the watch has looked again, and k.4 is no news
		stop := s.Intercept("$JS.API.STREAM.MSG.GET.KV_fab_test_production", func([]byte) []byte {
			return []byte(`{"error":{"code":503,"err_code":10008}}`)
		})
		w.RequestRead("k.4")
		time.Sleep(time.Second)
		stop()
		m.await(time.Second, map[string]string{"k.4": "v"})
	})
}

// TestWatchRereadsWhatIsQuiet: what is told again and again is not read, and what is not
// told of is, of few keys each half a minute, of many more seldom, and all after a nudge.
func TestWatchRereadsWhatIsQuiet(t *testing.T) {
	natstest.Long(t)
	for _, of := range []struct {
		keys  int
		every time.Duration
	}{{20, 30 * time.Second}, {300, time.Minute}} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, _, _ := opened(t, s)
			revs := make([]uint64, of.keys)
			const told = 4 // few enough for the watch to read all that changed
			key := func(i int) string { return fmt.Sprint("s.k", i) }
			renew := func(some int) {
				for i := range some {
					revs[i] = put(t, a, key(i), "x", revs[i])
				}
			}
			renew(of.keys)
			var mu sync.Mutex
			reads := map[string]int{}
			other, _ := connect(t, s)
			natstest.Subscribe(t, other, "$JS.API.STREAM.MSG.GET.>", func(m *nats.Msg) {
				if _, after, ok := strings.Cut(string(m.Data), `"last_by_subj":"$KV.fab_test_production.`); ok {
					mu.Lock()
					defer mu.Unlock()
					reads[strings.TrimSuffix(after, `"}`)]++
				}
			})
			counted := func() (loud, quiet int) { // reads of a key of either kind, on average
				mu.Lock()
				defer mu.Unlock()
				for i := range of.keys {
					if i < told {
						loud += reads[key(i)]
					} else {
						quiet += reads[key(i)]
					}
				}
				clear(reads)
				return loud / told, quiet / (of.keys - told)
			}
			b, _, _ := opened(t, s)
			watch(t, b, "s.*")
			pass := func(d time.Duration) {
				for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(2 * time.Second) {
					renew(told)
				}
			}
			pass(4 * maxRereadInterval) // the first two readings are of all
			counted()
			pass(6 * of.every)
			if loud, quiet := counted(); loud != 0 || quiet < 4 || quiet > 6 {
				t.Errorf("of %d keys, in %v: what was told was read %d times, and what was quiet %d times, want 0 and 5", of.keys, 6*of.every, loud, quiet)
			}
			b.ResyncWatches()
			pass(maxRereadInterval)
			if loud, quiet := counted(); loud != 1 || quiet != 1 {
				t.Errorf("of %d keys, after a nudge: read %d and %d times, want all once", of.keys, loud, quiet)
			}
		})
	}
}
