package balance

import (
	"context"
	"encoding/json"
	"maps"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
	"github.com/natsfabric/natsfabric/internal/token"
)

// sweep is how often a coordinator looks for wishes that are over. It looks for the first time after firstSweep, because
// the members of short jobs do not stay for longer.
const (
	sweep      = time.Minute
	firstSweep = 5 * time.Second
)

// census reports who is in the group: each PID that has a wish and is a member of the fabric
// under the same incarnation. So only the fabric's roster decides who is alive.
func (m *member) census(ctx context.Context, before *roster.View, report func(roster.Count)) error {
	watch, err := m.host.Session.Bucket().Watch(ctx, groupKey(m.cfg.Group, "*"))
	if err != nil {
		return err
	}
	defer watch.Close()
	evictions, err := m.host.Session.Bucket().Watch(ctx, evictionKey(m.cfg.Group, "*"))
	if err != nil {
		return err
	}
	defer evictions.Close()
	ticker := time.NewTicker(firstSweep)
	defer ticker.Stop()
	swept := make(chan struct{}, 1) // capacity 1: full while no sweep is under way
	swept <- struct{}{}
	defer func() { <-swept }()
	select {
	case <-m.started: // m.roster is there
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	c := counter{m: m, before: before, wishes: map[string]wish{}, records: map[string]kv.Entry{}, away: map[string]time.Time{}, over: map[identity]bool{}, evicted: map[string]eviction{}}
	wishesRead, evictionsRead := false, false
	for {
		fabric, changed := m.host.Members.View()
		timer := time.NewTimer(time.Hour)
		if wishesRead && evictionsRead {
			again, count := c.count(ctx, fabric, c.view(), time.Now())
			report(count)
			timer.Reset(again)
		}
		select {
		case <-ctx.Done():
			timer.Stop()
			return context.Cause(ctx)
		case <-changed:
		case <-timer.C:
		case <-ticker.C:
			ticker.Reset(sweep)
			strays := c.forget(fabric, c.view())
			select {
			case <-swept:
				go func() { m.sweep(ctx, strays); swept <- struct{}{} }()
			default: // the last sweep is still running
			}
		case <-watch.Changed():
			var entries []kv.Entry
			entries, wishesRead = watch.Take()
			for _, e := range entries {
				c.take(e)
			}
		case <-evictions.Changed():
			var entries []kv.Entry
			entries, evictionsRead = evictions.Take()
			for _, e := range entries {
				c.takeEviction(e)
			}
		}
		timer.Stop()
	}
}

// A counter is what a coordinator knows of its group.
type counter struct {
	m       *member
	before  *roster.View
	wishes  map[string]wish        // by key
	records map[string]kv.Entry    // of the wishes, by key
	away    map[string]time.Time   // until when a place is kept, by PID
	over    map[identity]bool      // memberships whose incarnation is over, by its record
	since   map[identity]time.Time // when each present member was first seen
	evicted map[string]eviction    // the newest, by PID
	influx  influx
}

// A stray is a wish that is over, or whose incarnation is not in the fabric, and the revision of that wish.
type stray struct {
	wish
	rev uint64
}

// take notes a changed wish.
func (c *counter) take(e kv.Entry) {
	if w, ok := parseWish(e); ok {
		was, known := c.wishes[e.Key]
		if w.Gone && placement.ParseKind(w.Kind).Strict() && (was.Gone || !known) {
			e.Seen = c.records[e.Key].Seen // zero if this coordinator has never counted the member
		}
		c.wishes[e.Key], c.records[e.Key] = w, e
	} else {
		delete(c.wishes, e.Key)
		delete(c.records, e.Key)
	}
}

// takeEviction notes a changed eviction. Without a record of one, the view decides.
func (c *counter) takeEviction(e kv.Entry) {
	if x, ok := parseEviction(e); ok {
		c.evicted[x.PID] = x
	} else if e.Value == nil {
		maps.DeleteFunc(c.evicted, func(_ string, x eviction) bool { return x.Key == e.Key })
	}
}

// parseWish reads a wish. ok is false if there is none, or if this package did not write it.
func parseWish(e kv.Entry) (w wish, ok bool) {
	err := json.Unmarshal(e.Value, &w)
	// A member may write only its own wish. A wish that names another member is ignored.
	return w, err == nil && w.Key == e.Key && strings.HasSuffix(w.Key, "."+token.WritePID(w.PID)) && w.Inc != 0 &&
		len(w.Zone) <= token.MaxLen && len(w.Kind) <= token.MaxLen
}

func (w wish) identity() identity { return identity{w.PID, w.Inc, w.Stay} }

// count returns the group's members and when to count again. The members are those of fabric
// that have a wish, and those of view whose place is kept.
func (c *counter) count(ctx context.Context, fabric, view *roster.View, now time.Time) (again time.Duration, count roster.Count) {
	again = time.Hour
	here := make(map[string]uint64, len(fabric.Members))
	for _, m := range fabric.Members {
		here[m.PID] = m.Inc
	}
	p := poll{
		acked: map[identity]uint64{}, ended: map[identity]bool{}, budget: c.m.cfg.budget, failed: failedIn(fabric),
		kept: map[identity]bool{}, bound: c.m.cfg.Probation,
	}
	if c.m.cfg.FixedPartitions {
		p.fixedPartitions = c.m.cfg.Partitions
	}
	past := pastOf(view)
	var members []*roster.Member
	standing := map[string]identity{}
	for _, w := range c.wishes {
		p.acked[w.identity()] = w.Acked
		if here[w.PID] == w.Inc && !w.Gone {
			o, _ := fabric.Find(w.PID)
			m := &roster.Member{PID: w.PID, Inc: w.Inc, OwnOnly: o.OwnOnly, Ask: w.Ask}
			c.evict(m, w, past)
			members = append(members, m)
			standing[w.PID] = w.identity()
			delete(c.away, w.PID)
		}
	}
	p.up = c.seen(standing, now)
	c.influx.see(fabric, now)
	coming, until := c.influx.coming(now, func(pid string) bool { _, in := standing[pid]; return in })
	strict := placement.ParseKind(view.Kind).Strict()
	for _, o := range view.Members {
		id, stands := standing[o.PID]
		if strict && !(stands && id == identityOf(o)) {
			if c.ended(ctx, o) {
				p.ended[identityOf(o)] = true
			} else {
				again = min(again, time.Second)
			}
		}
		if stands {
			if id.inc != o.Inc && c.wishes[groupKey(c.m.cfg.Group, o.PID)].RejoinMS > 0 {
				p.kept[identityOf(o)] = true
			}
			continue
		}
		if left := c.kept(ctx, o, now); left > 0 {
			m := *o
			m.Given = roster.Given{Away: true}
			c.evict(&m, c.wishes[groupKey(c.m.cfg.Group, o.PID)], past)
			members = append(members, &m)
			again = min(again, left)
		}
	}
	for _, m := range members {
		if wait := p.patience(p.strikes(past, m), p.up[identityOf(m)]); wait > 0 {
			again = min(again, wait)
		}
	}
	return again, roster.Count{Members: members, Coming: coming, Until: until, Plan: p.plan, Ended: p.depart}
}

// seen returns how long each membership has been present without a break.
func (c *counter) seen(standing map[string]identity, now time.Time) map[identity]time.Duration {
	since, up := map[identity]time.Time{}, map[identity]time.Duration{}
	for _, id := range standing {
		first, known := c.since[id]
		if !known {
			first = now
		}
		since[id], up[id] = first, now.Sub(first)
	}
	c.since = since
	return up
}

// failedIn returns a function that tells whether a member failed, and by which sign. If the
// member's node is still in the fabric, the member only left the group, and did not fail.
// Otherwise the fabric's record of the node's end decides.
func failedIn(fabric *roster.View) func(*roster.Member) (bool, roster.Sign) {
	return func(m *roster.Member) (bool, roster.Sign) {
		if f, here := fabric.Find(m.PID); here && f.Inc == m.Inc {
			return false, 0
		}
		d := fabric.Ended(m.PID, m.Inc)
		return d.Failed, d.By
	}
}

// view returns the newest view: the one that the coordinator began with, or a later one.
func (c *counter) view() *roster.View {
	v, _ := c.m.roster.View()
	if v.Token < c.before.Token || v.Token == c.before.Token && v.Epoch < c.before.Epoch {
		return c.before
	}
	return v
}

// kept returns how much longer the place of an absent member is kept.
func (c *counter) kept(ctx context.Context, o *roster.Member, now time.Time) time.Duration {
	w, known := c.wishes[groupKey(c.m.cfg.Group, o.PID)]
	if !known || w.Inc != o.Inc || w.RejoinMS <= 0 {
		return 0
	}
	until, begun := c.away[o.PID]
	if !begun {
		if until = now; !c.longOver(ctx, w) {
			until = now.Add(w.rejoin())
		}
		c.away[o.PID] = until
	}
	return until.Sub(now)
}

// longOver reports whether w, a wish that has no TTL, was over long before this coordinator read it. The
// server's clock decides only whether a place is kept, and never who may work.
func (c *counter) longOver(ctx context.Context, w wish) bool {
	stored := c.records[w.Key].Stored
	if !w.Gone || stored.IsZero() {
		return false
	}
	clock, err := c.m.host.Session.Bucket().Clock(ctx)
	return err == nil && clock.Sub(stored) > keepGone+w.rejoin()
}

func (w wish) rejoin() time.Duration {
	return min(time.Duration(w.RejoinMS)*time.Millisecond, MaxRejoin)
}

// ended reports whether a membership is over for good. Either the member's own wish says
// that it has left or joined again, or the record that decides about its incarnation says
// that the incarnation is over.
func (c *counter) ended(ctx context.Context, o *roster.Member) bool {
	w, known := c.wishes[groupKey(c.m.cfg.Group, o.PID)]
	if known && w.Inc == o.Inc && (w.Gone && w.Stay == o.Stay || w.Stay > o.Stay) {
		return true
	}
	id := identityOf(o)
	if !c.over[id] {
		over, err := c.m.host.Session.Conclude(ctx, o.PID, o.Inc)
		c.over[id] = err == nil && over
	}
	return c.over[id]
}

// forget drops what is known of members that have left the view. It returns the wishes whose
// incarnation is not in the fabric, and those that have been over for keepGone and that the view
// does not need any more. sweep removes them.
func (c *counter) forget(fabric, view *roster.View) (list []stray) {
	maps.DeleteFunc(c.over, func(id identity, _ bool) bool {
		m, placed := view.Find(id.pid)
		return !placed || identityOf(m) != id
	})
	maps.DeleteFunc(c.away, func(pid string, _ time.Time) bool {
		_, placed := view.Find(pid)
		return !placed
	})
	for key, w := range c.wishes {
		r := c.records[key]
		_, placed := view.Find(w.PID)
		f, ok := fabric.Find(w.PID)
		if w.Gone && !placed && time.Since(r.Seen) > keepGone || !w.Gone && (!ok || f.Inc != w.Inc) {
			list = append(list, stray{w, r.Rev})
		}
	}
	return list
}

// sweep removes strays. Those whose incarnation is over expire. Each wish takes up to two round
// trips, so census does not wait for sweep.
func (m *member) sweep(ctx context.Context, strays []stray) {
	for _, s := range strays {
		w := kv.Write{Key: s.Key, GuardRev: s.rev, Absent: true, TTL: time.Second}
		if !s.Gone {
			if over, err := m.host.Session.Conclude(ctx, s.PID, s.Inc); err != nil || !over {
				continue
			}
			s.Gone = true
			value, _ := json.Marshal(s.wish) // cannot fail: it was JSON before
			w = kv.Write{Key: s.Key, Value: value, GuardRev: s.rev, TTL: keepGone + s.rejoin()}
		}
		if _, err := m.host.Session.Bucket().Put(ctx, w); err != nil {
			m.cfg.Logger.Debug("old wish kept", "group", m.cfg.Group, "pid", s.PID, "err", err)
		}
	}
}
