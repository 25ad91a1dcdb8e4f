package contract

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
)

// TestWrongRecordsCauseNoPanic checks that no process trusts another one's record to be in range: that
// process may run another release, or have a bug. Each row makes b store its records. The test then
// replaces each field of each record by wrong values, and lets a use the feature. Any error is fine.
func TestWrongRecordsCauseNoPanic(t *testing.T) {
	natstest.Gate(t)
	for _, row := range []struct {
		name     string
		prefixes string // of the keys
		store    func(*outageCell)
		use      func(context.Context, *outageCell)
	}{
		{"job", "e.work. c.e.work n.b.job.", storeJob, useJob},
		{"lock", "n._.lock", storeLock, useLock},
		{"group", "v.g. g. o. x.", storeGroup, useGroup},
		{"former coordinator", "v.g.", storeOwnGroup, useGroup},
		{"consumer group", "d. n.b.consume.", storeConsumerGroup, useConsumerGroup},
		{"member", "v.members s.b c.p.b", func(*outageCell) {}, useMembers},
	} {
		natstest.RunBubble(t, row.name, func(t *testing.T, s *natstest.Server) {
			c := newOutageCell(t, s, nil)
			c.link.Delay(0)
			row.store(c)
			bucket := inside.Host(c.a).Session.Bucket()
			records := slices.DeleteFunc(natstest.Must(bucket.List(t.Context(), ">"))(t), func(e kv.Entry) bool {
				return !slices.ContainsFunc(strings.Fields(row.prefixes), func(p string) bool { return strings.HasPrefix(e.Key, p) })
			})

			tried := 0
			for _, record := range records {
				for value := range wrongVersions(unpacked(record)) {
					if testing.Verbose() { // t.Log would be lost if a goroutine of the library panics
						fmt.Printf("%s = %s\n", record.Key, value)
					}
					for _, other := range records { // the last round may have changed them
						overwrite(t, bucket, other.Key, other.Value)
					}
					overwrite(t, bucket, record.Key, value)
					row.use(natstest.Within(t, 300*time.Millisecond), c)
					status.Read(natstest.Within(t, 300*time.Millisecond), status.Config{Node: c.a})
					tried++
				}
			}
			if tried == 0 {
				t.Fatalf("no record begins with one of %q", row.prefixes)
			}
		})
	}
}

// unpacked returns the value of a record. It gives a view its JSON form, in which its members can be changed.
func unpacked(record kv.Entry) []byte {
	if !strings.HasPrefix(record.Key, "v.") {
		return record.Value
	}
	view := must(roster.ParseView(record))
	view.Packed = nil
	return must(json.Marshal(view))
}

func overwrite(t *testing.T, bucket *kv.Bucket, key string, value []byte) {
	last := natstest.Must(bucket.Get(t.Context(), key))(t)
	if !bytes.Equal(last.Value, value) {
		bucket.Put(t.Context(), kv.Write{Key: key, Value: value, GuardRev: last.Rev}) // its owner may write first
	}
}

// wrongVersions yields a JSON record with one field after the other replaced.
func wrongVersions(record []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		var root any
		decoder := json.NewDecoder(bytes.NewReader(record))
		decoder.UseNumber()
		if decoder.Decode(&root) != nil {
			return
		}
		for _, wrong := range wrongValues(root) {
			if !yield(must(json.Marshal(wrong))) {
				return
			}
		}
	}
}

// A numberList is a string with numbers, such as a set of indices or the entry of a lock.
var numberList, number = regexp.MustCompile(`^([ab] )?[0-9][-0-9, ]*$`), regexp.MustCompile(`[0-9]+`)

// wrongValues returns values of the same JSON type as v that its reader may not expect. It changes
// only the first element of an array.
func wrongValues(v any) (all []any) {
	switch v := v.(type) {
	case json.Number:
		return []any{0, -1, int64(1) << 62}
	case bool:
		return []any{!v}
	case string:
		if _, err := time.Parse(time.RFC3339, v); err == nil {
			return []any{nil}
		}
		all = []any{""}
		if strings.HasPrefix(v, "{") { // a leader's value
			for inner := range wrongVersions([]byte(v)) {
				all = append(all, string(inner))
			}
		}
		if numberList.MatchString(v) {
			for _, at := range number.FindAllStringIndex(v, -1) {
				for _, wrong := range []string{"0", "99", "4611686018427387904"} {
					all = append(all, v[:at[0]]+wrong+v[at[1]:])
				}
			}
		}
	case []any:
		all = []any{nil, []any{nil}, slices.Concat(v, v)}
		if len(v) > 0 {
			for _, wrong := range wrongValues(v[0]) {
				all = append(all, append([]any{wrong}, v[1:]...))
			}
		}
	case map[string]any:
		all = []any{nil}
		for _, field := range slices.Sorted(maps.Keys(v)) {
			if field == "key" || field == "nonce" { // every parser checks the first, and none reads the second
				continue
			}
			for _, wrong := range wrongValues(v[field]) {
				changed := maps.Clone(v)
				changed[field] = wrong
				all = append(all, changed)
			}
		}
	}
	return all
}

func oneStep(ctx context.Context, term *election.Term) error {
	election.Step(ctx, term, "one", func(context.Context) (int, error) { return 1, nil })
	term.Last(ctx, new(int))
	term.Note(ctx, 1)
	return errWorkFailed // so that the progress is kept
}

func retriedJob(node *fabric.Node) *election.Election {
	return must(election.New(node, election.Config{Name: "work", Attempts: 3}))
}

func storeJob(c *outageCell) {
	e := retriedJob(c.b)
	e.Each(natstest.Within(c.t, 3*time.Second), election.Every(time.Second), func(ctx context.Context, term *election.Term, _ time.Time) error {
		return oneStep(ctx, term)
	})
	natstest.Must(e.PauseJob(c.t.Context(), time.Millisecond, "a reason"))(c.t)
}

func useJob(ctx context.Context, c *outageCell) {
	e := retriedJob(c.a)
	e.Job(ctx)
	e.Done(ctx, time.Now(), time.Millisecond)
	e.Each(ctx, election.Every(time.Second), func(ctx context.Context, term *election.Term, _ time.Time) error { return oneStep(ctx, term) })
	e.RunNow(natstest.Within(c.t, 100*time.Millisecond), oneStep)
	e.AskCancel(natstest.Within(c.t, 100*time.Millisecond))
}

func twoSlots(node *fabric.Node) *lock.Locker { return must(lock.New(node, lock.Config{Limit: 2})) }

func storeLock(c *outageCell) {
	for range 3 { // two holders and a waiter
		c.background(func(ctx context.Context) { twoSlots(c.b).Acquire(ctx, "work") })
	}
	lock.Revoke(natstest.Within(c.t, 100*time.Millisecond), c.a, "work")
}

func useLock(ctx context.Context, c *outageCell) {
	lock.Inspect(ctx, c.a, "work")
	status.ReadLock(ctx, "work", status.Config{Node: c.a})
	twoSlots(c.a).Do(ctx, "work", func(context.Context, *lock.Lock) error { return nil })
}

var zonedGroup = balance.Config{Group: "work", Partitions: 4, Zone: "east", Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) {}}

func storeGroup(c *outageCell) {
	g := natstest.Must(balance.Join(c.t.Context(), c.b, zonedGroup))(c.t)
	time.Sleep(time.Second)
	natstest.Check(c.t, g.Put(c.t.Context(), 0, "k", nil))
	natstest.Check(c.t, balance.Restore(c.t.Context(), c.a, "work", "b"))
}

// storeOwnGroup makes a the only member until the first use, so that each Join plans from the stored view.
func storeOwnGroup(c *outageCell) {
	g := natstest.Must(balance.Join(c.t.Context(), c.a, zonedGroup))(c.t)
	time.Sleep(time.Second)
	time.AfterFunc(time.Millisecond, func() { g.Leave(c.t.Context()) })
}

func useGroup(ctx context.Context, c *outageCell) {
	use := func(g *balance.Group, err error) {
		if err != nil {
			return
		}
		time.Sleep(100 * time.Millisecond)
		g.Members()
		p := g.Partitions()
		p.Has("k")
		p.Mine()
		p.Owner("k")
		for range p.Owners("k") {
		}
		g.Leave(natstest.Within(c.t, time.Second))
	}
	use(balance.Observe(ctx, c.a, balance.Config{Group: "work"}))
	use(balance.Join(natstest.Within(c.t, time.Second), c.a, zonedGroup))
}

var failingConsumer = consume.Config{Stream: "WORK", Group: "work", KeyToken: 3, PartitionToken: 2, Partitions: 1}

// storeConsumerGroup leaves a cursor with a key that is stuck, one that was skipped, and one that is done.
func storeConsumerGroup(c *outageCell) {
	js := c.stream()
	for _, subject := range []string{"work.0.bob", "work.0.ada", "work.0.cy"} {
		natstest.Must(js.Publish(c.t.Context(), subject, nil))(c.t)
	}
	consumer := natstest.Must(consume.Join(c.t.Context(), c.b, failingConsumer))(c.t)
	time.AfterFunc(3*time.Second, func() { consume.SkipMessage(c.t.Context(), c.a, failingConsumer, 2) })
	consumer.Handle(natstest.Within(c.t, 10*time.Second), func(_ context.Context, m *consume.Message) error {
		if m.Subject == "work.0.cy" {
			return nil
		}
		return errWorkFailed
	})
}

func useConsumerGroup(ctx context.Context, c *outageCell) {
	consume.ListGroups(ctx, c.a)
	consume.ReadLag(ctx, c.a, failingConsumer)
	consume.ListSkipped(ctx, c.a, failingConsumer)
	consume.PlanReset(ctx, c.a, failingConsumer)
	if consumer, err := consume.Join(natstest.Within(c.t, time.Second), c.a, failingConsumer); err == nil {
		consumer.Handle(natstest.Within(c.t, time.Second), func(context.Context, *consume.Message) error { return nil })
	}
}

func useMembers(ctx context.Context, c *outageCell) {
	if node, err := fabric.Join(ctx, c.config("c", c.link)); err == nil {
		node.View()
		node.Request(ctx, "b", nil)
		node.Leave(ctx)
	}
}
