package kv

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// openWithPages returns the bucket for the process pid.
func openWithPages(t *testing.T, s *natstest.Server, pid string, tune ...func(*Config)) *Bucket {
	t.Helper()
	cfg := Config{
		Name: "fab_test_production", Feed: "fab.test.production.kv", Replicas: 1, Lease: 5 * time.Second, PID: pid,
		Alone:  func(context.Context) (bool, error) { return true, nil },
		Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug})),
	}
	for _, f := range tune {
		f(&cfg)
	}
	b := New(s.Connect(), cfg)
	natstest.Check(t, b.Open(t.Context()))
	return b
}

// longValue returns a value that is long, or short, and different for each name.
func longValue(name string, size int) []byte {
	return bytes.Repeat([]byte(name+" "), size/(len(name)+1)+1)
}

// sizes returns how many bytes each message of the bucket takes in the server's file, by key.
func sizes(t *testing.T, b *Bucket) map[string]int {
	t.Helper()
	all := map[string]int{}
	for _, pattern := range []string{">", "p.>"} {
		l := natstest.Must(b.keys(t.Context(), pattern))(t)
		for _, key := range l.keys {
			var resp struct {
				Message struct {
					Subject    string
					Hdrs, Data []byte
				}
			}
			natstest.Check(t, b.callAPI(t.Context(), verbGet+b.stream(), b.lastRequest(key), &resp))
			all[key] = 22 + len(resp.Message.Subject) + 4 + len(resp.Message.Hdrs) + len(resp.Message.Data) + 8
		}
	}
	return all
}

// pages returns the keys of the pages that are there.
func pages(t *testing.T, b *Bucket) (keys []string) {
	t.Helper()
	l := natstest.Must(b.keys(t.Context(), "p.>"))(t)
	for _, key := range l.keys {
		e, _, _, err := b.getMessage(t.Context(), b.lastRequest(key))
		natstest.Check(t, err)
		if e.Value != nil {
			keys = append(keys, key)
		}
	}
	return keys
}

func mustPut(t *testing.T, b *Bucket, w Write) uint64 {
	t.Helper()
	return natstest.Must(b.Put(t.Context(), w))(t)
}

func wantValue(t *testing.T, b *Bucket, key string, rev uint64, value []byte) {
	t.Helper()
	e, err := b.Get(t.Context(), key)
	if err != nil || e.Rev != rev || !bytes.Equal(e.Value, value) {
		t.Errorf("Get(%s) = revision %d with %d bytes, %v, want %d with %d bytes", key, e.Rev, len(e.Value), err, rev, len(value))
	}
}

// TestPages: no message of the bucket is longer than 4096 bytes, and readers notice nothing of it. Pages go when
// their record is replaced.
func TestPages(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "web-1.example.com"), openWithPages(t, s, "b")
		watch := natstest.Must(b.Watch(t.Context(), "v.*"))(t)
		defer watch.Close()
		<-watch.Synced()
		var rev uint64
		for _, size := range []int{10, 3700, 4000, 8000, 100_000, MaxRecord - 100, 100_000, 10} {
			value := longValue(fmt.Sprint("size", size, "after", rev), size)
			rev = mustPut(t, a, Write{Key: "v.x", Value: value, GuardRev: rev})
			time.Sleep(100 * time.Millisecond)
			wantValue(t, b, "v.x", rev, value)
			if seen, _ := watch.Take(); len(seen) != 1 || seen[0].Rev != rev || !bytes.Equal(seen[0].Value, value) {
				t.Errorf("with %d bytes the watch has %d entries", size, len(seen))
			}
			all, err := b.List(t.Context(), ">")
			if err != nil || len(all) != 2 {
				t.Errorf("List = %d entries, %v, want b and v.x", len(all), err)
			}
			for key, n := range sizes(t, b) {
				if n > maxStored {
					t.Errorf("with %d bytes, %s takes %d bytes in the file", size, key, n)
				}
			}
		}
		if _, err := a.Put(t.Context(), Write{Key: "v.x", Value: make([]byte, MaxRecord+1), GuardRev: rev}); err == nil {
			t.Error("a record larger than MaxRecord is stored")
		}
		time.Sleep(replacedPagesTTL + time.Second)
		if left := pages(t, b); len(left) > 0 {
			t.Errorf("%d pages are left: %v", len(left), left)
		}
		time.Sleep(5 * time.Second)
		if l, err := b.keys(t.Context(), "p.>"); err != nil || len(l.keys) > 0 {
			t.Errorf("marks of pages are left: %v, %v", l.keys, err)
		}
	})
}

// TestGoldenPages checks that releases agree on how a record in pages is stored.
func TestGoldenPages(t *testing.T) {
	g := natstest.OpenGolden(t, "level2/pages.txt")
	b := New(nil, Config{Name: Name("c1", "test"), PID: "a.example.com", Logger: slog.New(slog.DiscardHandler)})
	s := &pageSet{writer: "a=example=com", id: "iD", count: 2, sum: 0xabcdef, key: "d.g1.k", guard: "o.g1.3", guardRev: 7, parts: [][]byte{[]byte("he")}}
	head, page := b.message(Write{Key: s.key, GuardKey: s.guard, GuardRev: s.guardRev}, s), b.pages.message(s, 2, []byte("ad"))
	line := string(g.Bytes("head", []byte(head.Header.Get(headerPages))))
	g.Bytes("page", []byte(page.Subject))
	g.Bytes("guard", []byte(page.Header.Get(headerGuard)))
	if got, ok := parsePageSet(s.key, line); !ok || got.pageKey(2) != s.pageKey(2) || got.count != 2 || got.sum != s.sum {
		t.Errorf("the line %q is read as %+v", line, got)
	}
	for _, line := range []string{"", "a iD 0 00", "a iD 257 00", "a iD -1 00", "a.b iD 1 00", "a > 1 00", "a iD 1"} {
		if got, ok := parsePageSet(s.key, line); ok {
			t.Errorf("the line %q is read as %+v", line, got)
		}
	}
}

// writePagesOnly writes the pages of w, and returns the head, as a process does that is suspended before it sends that.
func writePagesOnly(t *testing.T, b *Bucket, w Write) (*pageSet, *nats.Msg) {
	t.Helper()
	s := b.pages.split(t.Context(), w)
	natstest.Check(t, b.pages.write(t.Context(), s))
	return s, b.message(w, s)
}

func sweep(t *testing.T, b *Bucket) {
	t.Helper()
	if err := b.Pages().Sweep(t.Context()); err != nil {
		t.Errorf("Sweep: %v", err)
	}
	time.Sleep(10 * time.Millisecond) // nobody waits for the answers
}

// TestSweep: what a writer leaves behind goes when its record cannot be stored any more, and never before.
func TestSweep(t *testing.T) {
	for _, guard := range []string{"d.x", "o.x"} { // the record's own key, and another
		natstest.RunBubble(t, guard, func(t *testing.T, s *natstest.Server) {
			a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
			rev := mustPut(t, a, Write{Key: guard, Value: []byte("first")})
			value := longValue("late", 10_000)
			_, head := writePagesOnly(t, a, Write{Key: "d.x", Value: value, GuardKey: guard, GuardRev: rev})
			writePagesOnly(t, a, Write{Key: "d.x", Value: longValue("crash", 10_000), GuardKey: guard, GuardRev: rev})
			sweep(t, b)
			late := mustStore(t, a, head) // its outcome was unknown until now
			wantValue(t, b, "d.x", late, value)
			sweep(t, b)
			wantValue(t, b, "d.x", late, value)

			// The guard moves on: now only what is stored stays.
			if guard != "d.x" {
				mustPut(t, b, Write{Key: guard, Value: []byte("next"), GuardRev: rev})
			}
			sweep(t, b)
			wantValue(t, b, "d.x", late, value)
			for _, key := range pages(t, b) {
				if !strings.Contains(head.Header.Get(headerPages), strings.Split(key, ".")[2]) {
					t.Errorf("%s is left of a process that has crashed", key)
				}
			}
			mustPut(t, b, Write{Key: "d.x", Value: []byte("short"), GuardRev: late})
			sweep(t, b)
			if left := pages(t, b); len(left) > 0 {
				t.Errorf("%v are left", left)
			}
			if _, err := a.store(t.Context(), head); !errors.Is(err, ErrRefused) {
				t.Errorf("the head is stored after its pages have gone: %v", err)
			}
		})
	}
}

// TestSweepKeepsPagesAfterAStaleRead: a server that was just deposed shows the time before a record was stored. The pages of the
// record stay.
func TestSweepKeepsPagesAfterAStaleRead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		rev := mustPut(t, a, Write{Key: "o.x", Value: []byte("first")})
		value := longValue("value", 10_000)
		w := Write{Key: "d.x", Value: value, GuardKey: "o.x", GuardRev: rev}
		written, head := writePagesOnly(t, a, w)
		stored := mustStore(t, a, head)
		next := mustPut(t, a, Write{Key: "o.x", Value: []byte("next"), GuardRev: rev})
		stop := s.Intercept("$JS.API.STREAM.MSG.GET.KV_fab_test_production", func(req []byte) []byte {
			if strings.Contains(string(req), "d.x") {
				return []byte(`{"error":{"code":404,"err_code":10037}}`)
			}
			return fmt.Appendf(nil, `{"message":{"subject":"$KV.fab_test_production.o.x","seq":%d,"data":"e30="}}`, next)
		})
		if err := b.pages.deleteIfOrphaned(t.Context(), written); !errors.Is(err, ErrRefused) {
			t.Errorf("the server confirms a record that is old: %v", err)
		}
		stop()
		time.Sleep(10 * time.Millisecond)
		wantValue(t, b, "d.x", stored, value)
	})
}

// TestPagesOfARefusedWriterAreRemoved: two writers have the same guard. One of them succeeds, and the other leaves nothing.
func TestPagesOfARefusedWriterAreRemoved(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		w := Write{Key: "v.x", Value: longValue("b", 10_000)}
		loser, head := writePagesOnly(t, b, w)
		value := longValue("a", 10_000)
		rev := mustPut(t, a, Write{Key: "v.x", Value: value})
		_, err := b.store(t.Context(), head)
		if !errors.Is(err, ErrRefused) {
			t.Errorf("the second write: %v", err)
		}
		b.pages.cleanUp(t.Context(), w.Key, loser, 0, err)
		time.Sleep(10 * time.Millisecond)
		wantValue(t, b, "v.x", rev, value)
		if n := len(pages(t, b)); n != a.pages.own["v.x"].count {
			t.Errorf("there are %d pages, want %d", n, a.pages.own["v.x"].count)
		}
	})
}

// TestPagesReplaced: a record is replaced while somebody reads it, and its pages have gone.
func TestPagesReplaced(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		rev := mustPut(t, a, Write{Key: "v.x", Value: longValue("old", 10_000)})
		old, header, _, err := b.getMessage(t.Context(), b.lastRequest("v.x"))
		natstest.Check(t, err)
		gone := a.pages.own["v.x"]
		value := longValue("new", 10_000)
		time.AfterFunc(300*time.Millisecond, func() { rev = mustPut(t, a, Write{Key: "v.x", Value: value, GuardRev: rev}) })
		a.pages.delete(gone)
		time.Sleep(10 * time.Millisecond)
		if _, err := b.pages.read(t.Context(), old, header.Get(headerPages)); !errors.Is(err, errTorn) {
			t.Errorf("a record is joined without its pages: %v", err)
		}
		e, err := b.Get(t.Context(), "v.x")
		if err != nil || !bytes.Equal(e.Value, value) {
			t.Errorf("Get = %d bytes, %v, want the new value", len(e.Value), err)
		}
	})
}

// TestPagesLost checks that a record whose pages are permanently lost counts as deleted, and can be
// replaced.
func TestPagesLost(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		rev := mustPut(t, a, Write{Key: "v.x", Value: longValue("lost", 10_000)})
		a.pages.delete(a.pages.own["v.x"])
		time.Sleep(10 * time.Millisecond)
		for _, most := range []time.Duration{Reread + time.Second, 50 * time.Millisecond} { // the second time b knows it
			began := time.Now()
			wantValue(t, b, "v.x", rev, nil)
			if took := time.Since(began); took > most {
				t.Errorf("Get takes %v, want at most %v", took, most)
			}
		}
		value := longValue("next", 10_000)
		next := natstest.Must(b.Settle(t.Context(), "v.x", rev, value, 0))(t)
		wantValue(t, a, "v.x", next, value)
	})
}

// TestPagesUnanswered: the answer to a write is lost. Settle finds its own record.
func TestPagesUnanswered(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		value := longValue("value", 10_000)
		w := Write{Key: "v.x", Value: value}
		written, head := writePagesOnly(t, a, w)
		a.pages.cleanUp(t.Context(), w.Key, written, 0, ErrUnknown)
		time.Sleep(10 * time.Millisecond)
		rev := mustStore(t, a, head)
		if got, err := a.Resettle(t.Context(), "v.x", 0, value, 0); got != rev || err != nil {
			t.Errorf("Resettle = %d, %v, want %d", got, err, rev)
		}
		sweep(t, b)
		wantValue(t, b, "v.x", rev, value)
	})
}

// TestPagesRecorded: the history keeps views with their pages, and no pages of users' values.
func TestPagesRecorded(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := openWithPages(t, s, "a")
		natstest.Check(t, b.History().Ensure(t.Context(), 0))
		time.Sleep(time.Second)
		began := time.Now()
		var rev uint64
		var values [][]byte
		for i := range 30 {
			time.Sleep(time.Second)
			values = append(values, longValue(fmt.Sprint(i), 100_000))
			rev = mustPut(t, b, Write{Key: "v.x", Value: values[i], GuardRev: rev})
			mustPut(t, b, Write{Key: fmt.Sprint("d.x.", i), Value: longValue("user", 10_000)})
		}
		time.Sleep(time.Second)
		for _, i := range []int{0, 12, 29} {
			got, err := b.History().Last(t.Context(), began.Add(time.Duration(i+1)*time.Second+500*time.Millisecond), "v.x")
			if err != nil || len(got) != 1 || !bytes.Equal(got[0].Value, values[i]) {
				t.Errorf("after write %d: %d records, %v", i, len(got), err)
			}
		}
		n := 0
		for seq := uint64(0); ; {
			some := natstest.Must(b.History().After(t.Context(), seq, began))(t)
			if len(some) == 0 {
				break
			}
			for _, p := range some {
				if seq = p.Seq + 1; p.Key != "v.x" || !bytes.Equal(p.Value, values[n]) {
					t.Fatalf("record %d is %s with %d bytes", n, p.Key, len(p.Value))
				}
				n++
			}
		}
		if n != len(values) {
			t.Errorf("%d records, want %d", n, len(values))
		}
		var info struct {
			State struct{ Subjects map[string]int }
		}
		req := natstest.Must(json.Marshal(map[string]string{"subjects_filter": "*.*.p.*.*.*.d.>"}))(t)
		if err := b.callAPI(t.Context(), verbInfo+historyOf(b.cfg.Name), string(req), &info); err != nil || len(info.State.Subjects) > 0 {
			t.Errorf("the history has pages of users' values: %d, %v", len(info.State.Subjects), err)
		}
	})
}

// A record whose pages are lost counts as deleted after the time Reread. That time adds up over several reads, each of
// which has a shorter timeout.
func TestLostPagesCountAsDeletedDespiteShortTimeouts(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		rev := mustPut(t, a, Write{Key: "d.x", Value: longValue("x", 10_000)})
		a.pages.deleteUnguarded(pages(t, a)[0])
		time.Sleep(10 * time.Millisecond)
		var e Entry
		err := errors.New("not read")
		for n := 0; err != nil && n < 5; n++ {
			e, err = b.Get(natstest.Within(t, 2*time.Second), "d.x")
		}
		if err != nil || e.Value != nil || e.Rev != rev {
			t.Errorf("Get = revision %d with %d bytes, %v, want %d and no value", e.Rev, len(e.Value), err, rev)
		}
	})
}
