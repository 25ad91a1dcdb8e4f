package balance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A changeLog records what one reader of Changes has received, and checks the invariants of each change.
type changeLog struct {
	t       *testing.T
	mu      sync.Mutex // guards the fields below
	kinds   []string   // "join a", "fail a by lease"
	members map[fabric.PID]Placed
	synced  bool
	epoch   uint64
	err     error
	updated chan struct{}
}

func recordChanges(t *testing.T, g *Group) *changeLog {
	d := &changeLog{t: t, members: map[fabric.PID]Placed{}, updated: make(chan struct{}, 1)}
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	done := make(chan struct{})
	go func() {
		defer close(done)
		for c, err := range g.Changes(ctx) {
			d.record(c, err)
		}
	}()
	t.Cleanup(func() { cancel(); <-done })
	return d
}

func (d *changeLog) record(c Change, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	defer func() {
		select {
		case d.updated <- struct{}{}:
		default:
		}
	}()
	if d.err = err; err != nil {
		return
	}
	known, ok := d.members[c.Member.PID]
	wrong := func(why string) { d.t.Errorf("%+v: %s; it was %+v", c, why, known) }
	if c.Epoch < d.epoch {
		wrong("the epoch goes back")
	}
	d.epoch = c.Epoch
	switch c.Kind {
	case fabric.Synced:
		d.synced = true
		return
	case fabric.Joined:
		if ok {
			wrong("joined twice")
		}
		d.members[c.Member.PID] = c.Member
	case fabric.Left, fabric.Failed:
		if !ok || known.Incarnation != c.Member.Incarnation || (c.Kind == fabric.Failed) != (c.Reason != 0) {
			wrong("gone, and not as it came")
		}
		delete(d.members, c.Member.PID)
	default:
		if !ok || known.Incarnation != c.Member.Incarnation {
			wrong("of nobody")
		}
		d.members[c.Member.PID] = c.Member
	}
	if !d.synced && c.Kind != fabric.Joined {
		wrong("before Synced")
	}
	text := fmt.Sprint(c.Kind, " ", c.Member.PID)
	switch {
	case c.Reason != 0:
		text += " by " + c.Reason.String()
	case c.Kind == fabric.Updated || c.Member.Standing != Active:
		text += fmt.Sprintf(" %v %d", c.Member.Standing, c.Member.Workers)
	}
	d.kinds = append(d.kinds, text)
}

// expectNext waits for the wanted changes, and removes them from the log.
func (d *changeLog) expectNext(want ...string) {
	d.t.Helper()
	ctx := within(d.t, time.Minute)
	for {
		d.mu.Lock()
		got := slices.Clone(d.kinds)
		if len(got) >= len(want) {
			d.kinds = d.kinds[len(want):]
		}
		d.mu.Unlock()
		if len(got) >= len(want) {
			if got = got[:len(want)]; !slices.Equal(got, want) {
				d.t.Fatalf("it was told %q, want %q", got, want)
			}
			synctest.Wait() // Members and Share are updated by another goroutine than the changes
			return
		}
		if wait(ctx, d.updated) != nil {
			d.t.Fatalf("it was told %q, want %q", got, want)
		}
	}
}

func TestClusterChanges(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := joinGroup(t, s, "a", Config{}), joinGroup(t, s, "b", Config{Workers: 2})
		b.awaitShare(t, time.Minute, 1, 2, 3)
		d := recordChanges(t, b.Group)
		d.expectNext("join a", "join b")
		c := joinGroup(t, s, "c", Config{NotReady: true, Workers: 3})
		d.expectNext("join c not ready 0")
		c.getReady(t)
		d.expectNext("update c active 3")
		a.resize(t, 4)
		d.expectNext("update a active 4") // c and b move, and that is no change
		natstest.Check(t, Evict(within(t, time.Minute), a.node, "g", "a", nil))
		d.expectNext("update a evicted 0")
		natstest.Check(t, Restore(within(t, time.Minute), a.node, "g", "a"))
		d.expectNext("update a active 4")
		leaveGroup(t, c) // its node stays
		d.expectNext("leave c")
		leaveFabric(t, c.node)

		// A member that cannot be reached is suspected. Then it is found again, or its lease runs out.
		c = joinGroup(t, s, "c", Config{Workers: 3})
		d.expectNext("join c")
		time.Sleep(10 * time.Second) // the view is quiet
		for _, away := range []time.Duration{100 * time.Millisecond, time.Second} {
			c.link.Sever()
			time.Sleep(20 * time.Millisecond) // until the server knows
			natstest.Check(t, a.node.Send(within(t, time.Minute), "c", nil))
			time.Sleep(away)
			c.link.Heal()
			d.expectNext("suspect c")
			if away == time.Second {
				d.expectNext("fail c by unreachable", "join c")
			} else {
				d.expectNext("alive c")
			}
			time.Sleep(3 * time.Second)
		}
		c.link.Cut()
		d.expectNext("fail c by lease")
		c.link.Heal()
		d.expectNext("join c")

		// b itself is cut off for a while, and then for too long.
		b.link.Cut()
		d.expectNext("stale b")
		b.link.Heal()
		d.expectNext("alive b")
		b.link.Cut()
		d.expectNext("stale b")
		b.awaitShare(t, time.Minute, -1, 0, 7)
		a.awaitShare(t, time.Minute, 0, 4, 7)
		b.link.Heal()
		d.expectNext("fail b by lease", "join b")
		leaveGroup(t, b)
		for {
			d.mu.Lock()
			err := d.err
			d.mu.Unlock()
			if err != nil {
				if !errors.Is(err, ErrClosed) {
					t.Errorf("the changes end with %v, want ErrClosed", err)
				}
				break
			}
			<-d.updated
		}
		leaveGroup(t, a, c)
	})
}

// In a strict mode a member gets its indices some views after its standing has changed. Changes reports that, too.
func TestChangesReportLateIndices(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := Config{Mode: StrictIndex, Workers: 2}
		a, _ := joinGroup(t, s, "a", cfg), joinGroup(t, s, "b", cfg)
		time.Sleep(2 * time.Second)
		d := recordChanges(t, a.Group)
		d.expectNext("join a", "join b")
		natstest.Check(t, Evict(within(t, time.Minute), a.node, "g", "a", nil))
		d.expectNext("update a evicted 0")
		time.Sleep(2 * time.Second)
		natstest.Check(t, Restore(within(t, time.Minute), a.node, "g", "a"))
		d.expectNext("update a active 0", "update a active 2") // b moves, and that is no change
		leaveGroup(t, a)
	})
}

// If there are signs that a member has ended, it is suspected until it is gone from the group's view. The
// fabric's view may drop the member earlier.
func TestSuspectsOfAGroup(t *testing.T) {
	view := func(suspects map[string]uint64, members ...*roster.Member) *roster.View {
		return &roster.View{Members: members, Suspects: suspects}
	}
	a, b, b2, c := &roster.Member{PID: "a", Inc: 1}, &roster.Member{PID: "b", Inc: 2}, &roster.Member{PID: "b", Inc: 9}, &roster.Member{PID: "c", Inc: 3}
	for name, tt := range map[string]struct {
		group, nodes *roster.View
		before, want map[string]uint64
	}{
		"nobody":                       {view(nil, a, b), view(nil, a, b), nil, nil},
		"one":                          {view(nil, a, b), view(map[string]uint64{"b": 2}, a, b), nil, map[string]uint64{"b": 2}},
		"one that is not of the group": {view(nil, a), view(map[string]uint64{"c": 3}, a, c), nil, map[string]uint64{}},
		"another incarnation":          {view(nil, a, b2), view(map[string]uint64{"b": 2}, a, b), nil, map[string]uint64{}},
		"found again":                  {view(nil, a, b), view(nil, a, b), map[string]uint64{"b": 2}, map[string]uint64{}},
		"gone from the fabric":         {view(nil, a, b), view(nil, a), map[string]uint64{"b": 2}, map[string]uint64{"b": 2}},
		"replaced in the fabric":       {view(nil, a, b), view(nil, a, b2), map[string]uint64{"b": 2}, map[string]uint64{"b": 2}},
		"gone from both":               {view(nil, a), view(nil, a), map[string]uint64{"b": 2}, map[string]uint64{}},
	} {
		got := suspects(tt.group, tt.nodes, tt.before)
		if fmt.Sprint(got) != fmt.Sprint(tt.want) {
			t.Errorf("%s: %v, want %v", name, got, tt.want)
		}
	}
}

func TestStaticChanges(t *testing.T) {
	ctx := t.Context()
	g := natstest.Must(Static(ctx, 2, 1, 8, Config{}))(t)
	var kinds []string
	for c, err := range g.Changes(ctx) {
		if err != nil {
			if !errors.Is(err, ErrClosed) {
				t.Errorf("it ends with %v", err)
			}
			break
		}
		kinds = append(kinds, fmt.Sprint(c.Kind, " ", c.Member.First, " ", c.Member.Workers))
		switch len(kinds) {
		case 2:
			natstest.Check(t, g.SetWorkers(ctx, 3))
		case 3:
			natstest.Check(t, g.Leave(ctx))
		}
	}
	if got, want := strings.Join(kinds, ", "), "join 2 1, synced 0 0, update 2 3"; got != want {
		t.Errorf("a static group tells %s, want %s", got, want)
	}
}
