package values_test

import (
	"bytes"
	"errors"
	"iter"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

func TestWatchYieldsStates(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, reader := open(t, s, "w"), open(t, s, "r", passive)
		next, stop := iter.Pull2(reader.Watch(t.Context(), "db/"))
		defer stop()
		expect := func(want state, changed ...string) values.View {
			t.Helper()
			time.Sleep(time.Second)
			view, err, _ := next()
			if got := stateOf(view.Entries()); err != nil || !maps.Equal(got, want) || !slices.Equal(view.Changed, changed) {
				t.Errorf("got %v with the changes %q, %v; want %v with %q", got, view.Changed, err, want, changed)
			}
			return view
		}
		expect(state{})

		// A slow reader skips states, and sees no key outside its prefix.
		put(t, writer, "db/b", "1")
		put(t, writer, "db/b", "2")
		put(t, writer, "db/a", "1")
		put(t, writer, "other", "1")
		earlier := expect(state{"db/a": "1", "db/b": "2"}, "db/a", "db/b")
		if e, ok := earlier.Get("other"); ok {
			t.Errorf("Get(other) = %v, want nothing", e)
		}

		// The same value has a new revision, which a PutIf needs.
		natstest.Check(t, writer.Delete(t.Context(), "db/a"))
		put(t, writer, "db/b", "2")
		expect(state{"db/b": "2"}, "db/a", "db/b")
		if _, ok := earlier.Get("db/a"); !ok {
			t.Error("an earlier view has lost db/a, want it unchanged")
		}
	})
}

func TestWatchCatchesUpAfterARestart(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, link := open(t, s, "w"), s.Link()
		put(t, writer, "deleted", "1")
		f := follow(t, setOf(t, join(t, link, "r", passive)), "")
		f.await(t, state{"deleted": "1"}, time.Second)

		link.Sever()
		s.Restart()
		put(t, writer, "added", "2")
		natstest.Check(t, writer.Delete(t.Context(), "deleted"))
		link.Heal()
		f.await(t, state{"added": "2"}, 2*time.Second)
	})
}

func TestWatchGoesBackWithTheBucket(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, saved := open(t, s, "w"), t.TempDir()
		f := follow(t, open(t, s, "r", passive), "")
		put(t, writer, "a", "saved")
		s.Stop()
		natstest.Check(t, os.CopyFS(saved, os.DirFS(s.StoreDir())))
		s.Start()

		// The last change is so recent that the first reads after the restore might be stale.
		put(t, writer, "a", "lost")
		put(t, writer, "b", "lost")
		f.await(t, state{"a": "lost", "b": "lost"}, 6*time.Second)
		put(t, writer, "a", "lost too")
		f.await(t, state{"a": "lost too", "b": "lost"}, time.Second)
		s.Stop()
		natstest.Check(t, os.RemoveAll(s.StoreDir()))
		natstest.Check(t, os.CopyFS(s.StoreDir(), os.DirFS(saved)))
		s.Start()
		f.await(t, state{"a": "saved"}, 12*time.Second)

		put(t, writer, "a", "next")
		f.await(t, state{"a": "next"}, time.Second)

		natstest.DeleteStream(t, natstest.JetStream(t, s.Connect()), nodetest.Bucket)
		f.await(t, state{}, 20*time.Second) // once the writer has created a new bucket
	})
}

func TestCachedHasOwnWritesAtOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		link.Delay(time.Millisecond)
		set := setOf(t, join(t, link, "a"))
		cached(t, set)

		// The notification of a long value is not enough: the watch needs a further round trip.
		long := string(make([]byte, 10_000))
		put(t, set, "k", long)
		if got := cached(t, set); got["k"] != long {
			t.Errorf("the copy has %d bytes, want %d", len(got["k"]), len(long))
		}
		natstest.Check(t, set.Delete(t.Context(), "k"))
		if got := cached(t, set); len(got) > 0 {
			t.Errorf("the copy has %d keys after the deletion, want none", len(got))
		}
	})
}

func TestCachedHasTheResultOfAnUpdateThatChangesNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, link := open(t, s, "w"), s.Link()
		set := setOf(t, join(t, link, "r"))
		put(t, set, "flag", "off")
		cached(t, set)
		link.Delay(100 * time.Millisecond)

		// The copy holds the flag back while it reads the long value, which outlasts the Update.
		put(t, writer, "routes", string(make([]byte, 4000)))
		put(t, writer, "flag", "on")
		natstest.Must(set.Update(t.Context(), "flag", func([]byte) ([]byte, error) { return []byte("on"), nil }))(t)
		if got := cached(t, set); got["flag"] != "on" {
			t.Errorf("the copy has flag=%s after the Update, want on", got["flag"])
		}
	})
}

func TestCachedSaysWhenItMayBeStale(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, link := open(t, s, "w"), s.Link()
		reader := setOf(t, join(t, link, "r", passive))
		put(t, writer, "k", "old")
		cached(t, reader)
		time.Sleep(40 * time.Second)
		cached(t, reader) // a quiet set is not stale

		link.Cut()
		put(t, writer, "k", "new")
		time.Sleep(31 * time.Second)
		view, err := reader.Cached(t.Context())
		if got := stateOf(view.Entries()); got["k"] != "old" || !errors.Is(err, values.ErrStale) {
			t.Errorf("Cached = %v, %v; want k=old and ErrStale", got, err)
		}

		link.Heal()
		time.Sleep(10 * time.Second)
		if got := cached(t, reader); got["k"] != "new" {
			t.Errorf("after the outage the copy has %v, want k=new", got)
		}
	})
}

func TestCachedDoesNotAllocate(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, set := t.Context(), open(t, s, "a")
		put(t, set, "k", string(make([]byte, 1000)))
		cached(t, set)

		var e values.Entry
		allocations := testing.AllocsPerRun(1000, func() {
			view, _ := set.Cached(ctx)
			e, _ = view.Get("k")
		})
		if allocations != 0 || len(e.Value) != 1000 {
			t.Errorf("got %v allocations and %d bytes, want 0 and 1000", allocations, len(e.Value))
		}
	})
}

func TestWatchRequestsDependOnTheChanges(t *testing.T) {
	natstest.Long(t)
	const keys, changesPerSecond, seconds = 600, 5, 30
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, want := open(t, s, "w"), state{}
		for i := range keys {
			want[strconv.Itoa(i)] = string(put(t, writer, strconv.Itoa(i), "0").Value)
		}
		var requests atomic.Int64
		tap := s.Link().Tap(func(sent []byte) { requests.Add(int64(bytes.Count(sent, []byte("$JS.API.")))) })
		reader := nodetest.Join(t, "", "r", passive, func(c *fabric.Config) { c.NATS = []nats.Option{nats.InProcessServer(tap)} })
		f := follow(t, setOf(t, reader), "")
		time.Sleep(20 * time.Second)

		requests.Store(0)
		for i := range changesPerSecond * seconds {
			want[strconv.Itoa(i)] = string(put(t, writer, strconv.Itoa(i), "1").Value)
			time.Sleep(time.Second / changesPerSecond)
		}

		f.await(t, want, 0)
		if got, limit := requests.Load(), int64(3*changesPerSecond*seconds); got > limit {
			t.Errorf("the watcher made %d requests, want at most %d", got, limit)
		}
	})
}

// tests/security shows that no role can send a notification with the headers of a guarded write.
func TestWatchReadsAfterAnyOtherNotification(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, writer := s.Connect(), open(t, s, "w")
		future := strconv.FormatUint(put(t, writer, "k", "1").Revision+1000, 10)
		f := follow(t, open(t, s, "r", passive), "")
		f.await(t, state{"k": "1"}, time.Second)

		for _, header := range []nats.Header{
			{"KV-Operation": {"DEL"}},
			{"Fab-Guard": {"0 u.cfg.k"}},
			{"Nats-Expected-Last-Subject-Sequence": {"0"}, "Nats-Stream": {"another"}},
		} {
			header.Set("Nats-Sequence", future)
			data := []byte(`{"key":"u.cfg.k","exists":true,"data":"OQ=="}`)
			natstest.PublishMsg(t, nc, &nats.Msg{Subject: "fab.t.production.kv.u.cfg.k", Header: header, Data: data})
			time.Sleep(100 * time.Millisecond)
			f.await(t, state{"k": "1"}, 0)
		}

		// Real changes still arrive at once, including a deletion by the standard tools.
		put(t, writer, "k", "2")
		f.await(t, state{"k": "2"}, 100*time.Millisecond)
		natstest.Remove(t, nc, keyPrefix+"k")
		f.await(t, state{}, 100*time.Millisecond)
	})
}

func TestShortValueDoesNotOvertakeALongOne(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, link := open(t, s, "w"), s.Link()
		reader := setOf(t, join(t, link, "r"))
		put(t, reader, "own", "0")
		cached(t, reader)
		link.Delay(100 * time.Millisecond)

		// The notifications arrive during the reader's own write, which must not end the hold.
		routes := string(make([]byte, 4000))
		put(t, writer, "routes", routes)
		put(t, writer, "version", "1")
		put(t, reader, "own", "1")
		if got := cached(t, reader); got["own"] != "1" {
			t.Errorf("the copy has own=%s, want 1", got["own"])
		}

		for view, err := range reader.Watch(natstest.Within(t, 900*time.Millisecond), "") {
			natstest.Check(t, err)
			if got := stateOf(view.Entries()); got["version"] == "1" {
				if got["routes"] != routes {
					t.Error("a view has the version without its routes")
				}
				break
			}
		}
	})
}

func TestViewWaitsOnlyASecondForALongValue(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, link := open(t, s, "w"), s.Link()
		put(t, writer, "flag", "off")
		f := follow(t, setOf(t, join(t, link, "r", passive)), "")
		f.await(t, state{"flag": "off"}, time.Second)

		link.UseLines(natstest.NewLine(1), natstest.NewLine(1e9)) // notifications arrive, but no read ends
		put(t, writer, "routes", string(make([]byte, 4000)))
		put(t, writer, "flag", "on")
		f.await(t, state{"flag": "on"}, 1100*time.Millisecond)
		link.Sever()
	})
}
