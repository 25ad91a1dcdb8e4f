package roster

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An arrival is one member that comes, goes, or will probably come within Soon.
type arrival struct {
	at   time.Duration
	pid  string
	gone bool
	near bool
}

// A writtenView says when a view was written in a simulation, and with which members.
type writtenView struct {
	at     time.Duration
	quiet  time.Duration // since the last change
	waited time.Duration // since the first that it has
	missed time.Duration // since the first of a view's members was gone
}

// simulateViews returns the views that a coordinator with these times writes for these arrivals. It learns of each
// change at once, and writing a view takes no time.
func simulateViews(quiet, ceiling time.Duration, list []arrival) (all []writtenView) {
	slices.SortStableFunc(list, func(a, b arrival) int { return cmp.Compare(a.at, b.at) })
	start := time.Now()
	base, here, near := &View{}, map[string]*Member{}, map[string]time.Duration{}
	for len(list) > 0 {
		if a := list[0]; a.near { // alone it opens no window
			near[a.pid] = a.at
			list = list[1:]
			continue
		}
		opened, missed := list[0].at, time.Duration(-1)
		w := debounce{quiet: quiet, ceiling: ceiling, opened: start.Add(opened)}
		var members []*Member
		for len(list) > 0 && (w.changed.IsZero() || !w.deadline().Before(start.Add(list[0].at))) {
			a := list[0]
			list = list[1:]
			if a.near {
				near[a.pid] = a.at
			} else if a.gone {
				if _, ok := base.Find(a.pid); ok && missed < 0 {
					missed = a.at
				}
				delete(here, a.pid)
			} else {
				here[a.pid] = &Member{PID: a.pid, Inc: uint64(a.at) + 1}
			}
			members = members[:0:0]
			for _, m := range here {
				members = append(members, m)
			}
			c := &Membership{Members: members}
			for pid, came := range near {
				if by := came + ExpectedJoinDelay; here[pid] == nil && by > a.at {
					c.Expected++
					c.ExpectedBy = later(c.ExpectedBy, start.Add(by))
				}
			}
			w.changed = start.Add(a.at)
			w.adaptToJoins(base, c)
		}
		at := w.deadline().Sub(start)
		if changed := w.changed.Sub(start); at < changed { // somebody is gone, when it had waited long enough
			at = changed
		}
		v := writtenView{at: at, quiet: at - w.changed.Sub(start), waited: at - opened}
		if missed >= 0 {
			v.missed = at - missed
		}
		all = append(all, v)
		base = base.apply(announcement{Epoch: base.Epoch + 1, Set: members, Gone: gone(base, here)})
	}
	return all
}

func later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

func gone(base *View, here map[string]*Member) (list []Departure) {
	for _, m := range base.Members {
		if here[m.PID] != m {
			list = append(list, Departure{PID: m.PID, Inc: m.Inc})
		}
	}
	return list
}

// batches returns members that come in batches, with a pause between them, beginning at the time at.
func batches(at time.Duration, name string, sizes []int, pause func() time.Duration) (list []arrival) {
	for b, n := range sizes {
		for i := range n {
			list = append(list, arrival{at: at, pid: fmt.Sprint(name, b, "-", i)})
		}
		at += pause()
	}
	return list
}

// announcedEarly returns arrivals that tell a coordinator about each member of list, the time before ahead
// of its join.
func announcedEarly(before time.Duration, list []arrival) (all []arrival) {
	for _, a := range list {
		all = append(all, arrival{at: a.at - before, pid: a.pid, near: true})
	}
	return all
}

func TestWindow(t *testing.T) {
	natstest.Long(t)
	const quiet, ceiling = 100 * time.Millisecond, time.Second
	every := func(d time.Duration) func() time.Duration { return func() time.Duration { return d } }
	here := batches(0, "h", []int{10}, every(0))
	hundreds := slices.Repeat([]int{100}, 10)
	slow := batches(time.Minute, "a", hundreds[:5], every(400*time.Millisecond))
	others := batches(time.Minute, "o", hundreds[:1], every(0))
	for _, c := range []struct {
		name  string
		list  []arrival
		views int           // with what is here at first
		quiet time.Duration // before the last
	}{
		{"one comes", batches(time.Minute, "a", []int{1}, every(0)), 2, quiet},
		{"fifteen come", batches(time.Minute, "a", []int{15}, every(0)), 2, quiet},
		{"sixteen come", batches(time.Minute, "a", []int{16}, every(0)), 2, 2 * quiet},
		{"a thousand come", batches(time.Minute, "a", []int{1000}, every(0)), 2, 3 * quiet},
		{"a thousand come over two seconds", batches(time.Minute, "a", hundreds, every(200*time.Millisecond)), 2, 3 * quiet},
		{"forty come each quarter of nine seconds", batches(time.Minute, "a", slices.Repeat([]int{40}, 37), every(250*time.Millisecond)), 4, 3 * quiet},
		{"few come, again and again", batches(time.Minute, "a", slices.Repeat([]int{1}, 15), every(90*time.Millisecond)), 3, quiet},
		{"five hundred come, with longer pauses", slow, 6, 3 * quiet},
		{"five hundred come, with longer pauses, and are seen before", append(announcedEarly(500*time.Millisecond, slow), slow...), 2, 3 * quiet},
		{"one comes, and fifteen are seen that do not", append(announcedEarly(0, others[:15]), batches(time.Minute, "a", []int{1}, every(0))...), 2, 2 * quiet},
		{"one comes, and sixteen are seen that do not", append(announcedEarly(0, others[:16]), batches(time.Minute, "a", []int{1}, every(0))...), 2, ExpectedJoinDelay},
		{"one goes, and a largeView is seen that does not come", append(announcedEarly(0, others), arrival{at: time.Minute, pid: "h0-3", gone: true}), 2, quiet},
		{"one goes while a largeView comes", append(batches(time.Minute, "a", hundreds, every(200*time.Millisecond)),
			arrival{time.Minute + 450*time.Millisecond, "h0-3", true, false}), 3, 3 * quiet},
		{"one goes after a largeView came for longer than a ceiling", append(batches(time.Minute, "a", hundreds, every(200*time.Millisecond)),
			arrival{time.Minute + 1350*time.Millisecond, "h0-3", true, false}), 3, 3 * quiet},
	} {
		all := simulateViews(quiet, ceiling, append(slices.Clone(here), c.list...))
		missed := slices.MaxFunc(all, func(a, b writtenView) int { return cmp.Compare(a.missed, b.missed) }).missed
		if len(all) != c.views || all[len(all)-1].quiet != c.quiet || missed > quiet {
			t.Errorf("%s: views %+v, want %d, the last %v after the last change, and one without a member after %v", c.name, all, c.views, c.quiet, quiet)
		}
	}
}

// TestWindowShort: a tenth of the quiet time is enough for the first change after a calm time, if nobody
// else will probably come. It is always enough if the changes continue what a view has begun. It is also
// enough while there are only few members, unless one is gone.
func TestWindowShort(t *testing.T) {
	const quiet, ceiling = 100 * time.Millisecond, time.Second
	now := time.Now()
	for _, c := range []struct {
		calm, soon bool
		here       int
		coming     int
		gone       bool
		want       time.Duration
	}{
		{false, false, maxUndelayedMembers + 1, 0, false, quiet},
		{true, false, maxUndelayedMembers + 1, 0, false, quiet / 10},
		{true, false, maxUndelayedMembers + 1, burstSize, false, ExpectedJoinDelay},
		{false, true, maxUndelayedMembers + 1, 0, false, quiet / 10},
		{false, true, maxUndelayedMembers + 1, burstSize, false, quiet / 10},
		{false, false, maxUndelayedMembers, 0, false, quiet / 10},
		{false, false, maxUndelayedMembers, 0, true, quiet},
		{false, false, maxUndelayedMembers, 1, false, quiet},
		{false, false, maxUndelayedMembers, burstSize, false, ExpectedJoinDelay},
	} {
		w := debounce{quiet: quiet, ceiling: ceiling, opened: now, changed: now, afterIdle: c.calm, followUp: c.soon}
		before, members := &View{}, []*Member{}
		for i := range c.here {
			members = append(members, &Member{PID: fmt.Sprint("m", i), Inc: 1})
		}
		if c.gone {
			before.Members = []*Member{{PID: "a", Inc: 1}}
		}
		w.adaptToJoins(before, &Membership{Members: members, Expected: c.coming, ExpectedBy: now.Add(ExpectedJoinDelay)})
		if got := w.deadline().Sub(now); got != c.want {
			t.Errorf("%+v: a window of %v", c, got)
		}
		w.changed = now.Add(time.Minute) // again and again
		if got := w.deadline().Sub(now); got > maxBurstFactor*ceiling {
			t.Errorf("%+v: a window of %v while something changes all the time", c, got)
		}
	}
}

// TestWindowBounds: after the last change, or after the time by which the last member will probably have
// come, no view waits for more than three times the quiet time. It waits for at most three ceilings in all,
// and for at most one if a member is missing.
func TestWindowBounds(t *testing.T) {
	natstest.Long(t)
	const quiet, ceiling = 100 * time.Millisecond, time.Second
	for seed := range uint64(100) {
		r := rand.New(rand.NewPCG(seed, 7))
		var list []arrival
		likely := time.Duration(seed%2) * ExpectedJoinDelay
		at, apart := time.Duration(0), float64(1+r.IntN(60))*float64(time.Millisecond)
		for i := range 30 + r.IntN(400) {
			at += time.Duration(r.ExpFloat64() * apart)
			pid := fmt.Sprint("m", i)
			list = append(list, arrival{at: at, pid: pid})
			if likely > 0 {
				list = append(list, arrival{at: at - time.Duration(r.Int64N(int64(2*ExpectedJoinDelay))), pid: pid, near: true})
			}
			if r.IntN(50) == 0 {
				list = append(list, arrival{at + time.Duration(r.Int64N(int64(3*time.Second))), pid, true, false})
			}
		}
		for _, v := range simulateViews(quiet, ceiling, list) {
			if v.waited > maxBurstFactor*ceiling || v.quiet > max(maxBurstFactor*quiet, likely) || v.missed > ceiling {
				t.Fatalf("seed %d: a view %+v", seed, v)
			}
		}
	}
}
