package consume

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// neighbours returns n keys of one partition, however many the group has.
func neighbours(n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := fmt.Sprint("k", i); partOf(key, manyPartitions) == 7 {
			keys = append(keys, key)
		}
	}
	return keys
}

// count returns how many messages are handled.
func (b *bench) count() (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, list := range b.handled {
		n += len(list)
	}
	return n
}

func (b *bench) noRepeats() {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.again > 0 {
		b.t.Errorf("%d messages were handled again", b.again)
	}
}

func (b *bench) lag(w *worker) Lag {
	b.t.Helper()
	return natstest.Must(ReadLag(natstest.Within(b.t, time.Minute), w.node, Config{Group: "g"}))(b.t)
}

// failing returns h, except that it fails for the keys while down is true.
func failing(h Handler, down *atomic.Bool, keys ...string) Handler {
	down.Store(true)
	return func(ctx context.Context, m *Message) error {
		if down.Load() && strings.Contains(" "+strings.Join(keys, " ")+" ", " "+m.Key+" ") {
			return errors.New("503")
		}
		return h(ctx, m)
	}
}

// A key fails while its partition moves and its owner is cut off. Its neighbours go on, in little memory. In the end its
// messages come in order, and none of the others comes again.
func TestFailingKey(t *testing.T) {
	for _, tt := range []struct {
		form  string
		level int
	}{{"atomic", 3}, {"without output", 3}, {"one by one", 3}, {"atomic", 2}} {
		t.Run(fmt.Sprint(tt.form, " at level ", tt.level), func(t *testing.T) {
			if tt.form != "atomic" || tt.level < levelOpen {
				natstest.Slow(t)
			}
			onBench(t, func(t *testing.T, b *bench) { failKey(t, b, tt.form, tt.level) })
		})
	}
}

func failKey(t *testing.T, b *bench, form string, level int) {
	keys := neighbours(3)
	cfg, bill := b.billing(form)
	b.level, cfg.Buffer = level, 10*overhead
	var down atomic.Bool
	h := failing(bill, &down, keys[0])
	round := func() {
		for range 20 {
			b.send(keys...)
		}
		b.await(b.sent * 2 / 3)
	}
	a := b.join("a", cfg, h)
	round()
	c := b.join("b", cfg, h)
	a.stop()
	round()
	time.Sleep(3 * time.Second)
	lag := b.lag(c)
	if k := lag.Stuck; lag.Behind != 40 || len(k) != 1 || k[0].Key != keys[0] || k[0].Sequence != 1 || k[0].Attempts < 4 || k[0].Failure != "503" || k[0].Waiting != 40 {
		t.Errorf("ReadLag = %+v, want 40 messages of %s behind message 1", lag, keys[0])
	}
	c.link.Cut()
	d := b.join("c", cfg, h)
	round()
	down.Store(false)
	b.awaitAll(cfg)
	c.link.Heal()
	d.stop()
}

// If more keys of a partition fail than a record may name, the partition waits. It goes on when they recover.
func TestManyFailingKeys(t *testing.T) {
	natstest.Slow(t)
	onBench(t, func(t *testing.T, b *bench) {
		keys := neighbours(maxOpen + 51)
		well, keys := keys[0], keys[1:]
		var down atomic.Bool
		a := b.join("a", Config{Buffer: 50 * overhead}, failing(b.note, &down, keys...))
		b.send(keys[:101]...)
		b.send(well)
		b.await(1)
		b.send(keys[101:]...)
		b.send(keys...)
		b.send(well, "other")
		b.await(2)
		time.Sleep(2 * time.Second)
		e, err := a.bucket.Get(t.Context(), lease.KeyValue("g", cursorKey(7)))
		if r, _ := parseCursor(e.Value); err != nil || len(r.Open) != maxOpen || len(e.Value) > 64<<10 || b.count() != 2 {
			t.Errorf("%d messages are handled, and the record has %d keys in %d bytes, %v", b.count(), len(r.Open), len(e.Value), err)
		}
		down.Store(false)
		b.await(b.sent)
		b.noRepeats()
	})
}

// The server stores only a few messages at once, so each batch has a part of a partition's results. The member is cut off
// between two batches. No output is lost or stored twice.
func TestPartialBatches(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		keys := neighbours(5)
		cfg := Config{Output: b.bills(nil)}
		for range 10 {
			b.send(keys...)
		}
		bill := func(_ context.Context, m *Message) error {
			time.Sleep(time.Duration(len(keys)-int(m.Sequence-1)%len(keys)) * time.Millisecond) // later keys overtake
			m.Publish("bills.of."+m.Key, m.Data)
			return nil
		}
		a := b.join("a", cfg, bill)
		a.pen <- struct{}{}
		for a.Stats().Handled < 50 {
			time.Sleep(time.Millisecond)
		}
		a.mu.Lock()
		a.most = 8
		part, err := a.gather([]*lane{a.lanes.all[7]})
		a.mu.Unlock()
		if err != nil || len(part.shares[0].r.Open) == 0 {
			t.Fatalf("the batch has %+v, %v, want open keys", part.shares, err)
		}
		natstest.Check(t, a.settle(t.Context(), part))
		a.link.Cut()
		b.join("b", cfg, bill)
		time.Sleep(7 * time.Second)
		<-a.pen
		a.link.Heal()
		b.checkBills(50)
	})
}

// A handler hangs while another member joins, and while its own member ends. The neighbours of its key go on. Nobody else
// gets the key until the handler has returned, and its message does not come again.
func TestHangingKeyMoves(t *testing.T) {
	for _, tt := range []struct {
		form  string
		level int
		old   bool
	}{{"atomic", 3, false}, {"without output", 2, false}, {"without output", 2, true}} {
		t.Run(fmt.Sprint(tt.form, " at level ", tt.level, ", old ", tt.old), func(t *testing.T) {
			if tt.form != "atomic" {
				natstest.Slow(t)
			}
			onBench(t, func(t *testing.T, b *bench) { hangKey(t, b, tt.form, tt.level, tt.old) })
		})
	}
}

func hangKey(t *testing.T, b *bench, form string, level int, old bool) {
	cfg, bill := b.billing(form)
	if b.level = level; old {
		b.beginAsOld()
	}
	h, release := slowAt(bill, func(m *Message) bool { return m.Sequence <= 6 }) // some of these keys move when b joins
	a := b.join("a", cfg, h)
	t.Cleanup(release)
	round := func(what string) {
		t.Helper()
		time.Sleep(700 * time.Millisecond)
		b.publish(150, 150)
		if time.Sleep(300 * time.Millisecond); b.count() != b.sent/150*144 {
			t.Errorf("%s: %d of %d messages are handled, want all but those of 6 keys", what, b.count(), b.sent)
		}
	}
	round("alone")
	c := b.join("b", cfg, h)
	round("after a join")
	ended := make(chan struct{})
	go func() { a.stop(); close(ended) }()
	if !old {
		round("while a ends")
	}
	select {
	case <-ended:
		t.Error("Handle has returned before its handlers")
	case <-time.After(15 * time.Second):
	}
	release()
	<-ended
	b.awaitAll(cfg)
	c.stop()
}

// A key need not be UTF-8, although the server and the records name it in JSON. It fails, moves, and loses nothing. Its
// first message is skipped and brought back on request.
func TestKeyThatIsNoText(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const key = "m\xfcller"
		b := newBench(t, s)
		cfg, bill := b.billing("without output")
		b.level, cfg.Buffer = levelOpen, 10*overhead
		var down atomic.Bool
		h := failing(bill, &down, key)
		a := b.join("a", cfg, h)
		for range 30 {
			b.send(key)
		}
		time.Sleep(10 * time.Second)
		c := b.join("b", cfg, h)
		a.stop()
		b.send(key)
		natstest.Check(t, SkipMessage(natstest.Within(t, time.Minute), c.node, Config{Group: "g"}, 1))
		down.Store(false)
		b.await(b.sent - 1)
		natstest.Check(t, RetryMessage(natstest.Within(t, time.Minute), c.node, Config{Group: "g"}, 1))
		if time.Sleep(time.Second); b.count() != b.sent {
			t.Errorf("%d of %d messages are handled", b.count(), b.sent)
		}
		b.noRepeats()
	})
}

// The gap of a key grows while a scan runs, and the scan passes the new message. It must stay in the gap.
func TestGapGrowsDuringAScan(t *testing.T) {
	ls := lanes{all: make([]*lane, 1), limit: 3000, workers: 1, most: 10}
	s := ls.add(0, 1000, nil).strand("b")
	s.gap = gap{after: 100, upto: 1000, count: 1}
	f := &search{gap: s.gap, seqs: []uint64{700}}
	s.note(1500, 0)
	ls.found(s, 0, f.end(5000), f.seqs)
	if s.gap.after >= 1500 || s.gap.upto != 1500 {
		t.Errorf("the key has the messages %+v and the gap %+v, want message 1500 in the gap", s.queue, s.gap)
	}
}

// A key whose handler is slow does not hold up the others, however many messages wait for it.
func TestSlowKey(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		const slow = 200
		for i := range slow {
			natstest.Must(b.js.Publish(t.Context(), "orders.slow.new", fmt.Append(nil, i)))(t)
		}
		b.publish(100, 7)
		h, release := slowAt(b.note, func(m *Message) bool { return m.Key == "slow" })
		b.join("a", Config{Buffer: 30 * overhead}, h)
		t.Cleanup(release)
		b.await(100)
		release()
		b.await(100 + slow)
		b.noRepeats()
	})
}
