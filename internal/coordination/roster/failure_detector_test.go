package roster

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A suspicion test is a script of what a coordinator sees of the member "a", which is one of many.
func TestDetector(t *testing.T) {
	id := incarnation{"a", 7}
	type step struct {
		at   time.Duration
		do   func(*failureDetector, time.Time)
		want suspicionState
	}
	see := func(s Sign) func(*failureDetector, time.Time) {
		return func(d *failureDetector, now time.Time) { d.observeSign(now, id, s, 100) }
	}
	asked := func(f probeResult) func(*failureDetector, time.Time) {
		return func(d *failureDetector, now time.Time) {
			if ask, _ := d.dueProbes(now); len(ask) == 1 && ask[0] == id {
				d.observeProbe(now, id, f)
			}
		}
	}
	renewed := func(d *failureDetector, now time.Time) { d.observeRenewal(now, id) }
	hold := func(d *failureDetector, now time.Time) { d.ignoreSigns(now, time.Second) }
	const ms = time.Millisecond
	for _, test := range []struct {
		name  string
		steps []step
	}{
		{"its connection is closed", []step{
			{0, see(Closed), reported}, {19 * ms, asked(noResponder), reported}, {20 * ms, asked(noResponder), suspected},
			{99 * ms, asked(noResponder), suspected}, {100 * ms, asked(noResponder), failed}}},
		{"the server closed it", []step{
			{0, see(Dropped), reported}, {20 * ms, asked(noResponder), suspected}, {2019 * ms, asked(noResponder), suspected}, {2020 * ms, asked(noResponder), failed}}},
		{"nobody took a message", []step{
			{0, see(Unheard), reported}, {0, asked(noResponder), suspected}, {249 * ms, asked(noResponder), suspected}, {250 * ms, asked(noResponder), failed}}},
		{"it is there", []step{
			{0, see(Closed), reported}, {20 * ms, asked(hasResponder), reported}, {100 * ms, asked(hasResponder), trusted},
			{900 * ms, see(Unheard), trusted}, {1100 * ms, see(Unheard), reported}, {1100 * ms, asked(hasResponder), trusted}}},
		{"the server has not noticed yet", []step{
			{0, see(Closed), reported}, {20 * ms, asked(hasResponder), reported}, {100 * ms, asked(noResponder), suspected}, {180 * ms, asked(noResponder), failed}}},
		{"it comes back in time", []step{
			{0, see(Closed), reported}, {20 * ms, asked(noResponder), suspected}, {100 * ms, asked(hasResponder), trusted}}},
		{"a renewal in flight when it ended", []step{
			{0, see(Closed), reported}, {1 * ms, renewed, reported}, {20 * ms, asked(noResponder), suspected}, {21 * ms, renewed, suspected}, {100 * ms, asked(noResponder), failed}}},
		{"it was wronged", []step{
			{0, see(Unheard), reported}, {0, asked(noResponder), suspected}, {250 * ms, asked(noResponder), failed}, {251 * ms, see(Closed), failed},
			{time.Second, renewed, failed}, {time.Second, asked(hasResponder), trusted},
			{60 * time.Second, see(Closed), trusted}, {61 * time.Second, see(Closed), reported}}},
		{"it was wronged, and cannot be asked for", []step{
			{0, see(Unheard), reported}, {0, asked(noResponder), suspected}, {250 * ms, asked(noResponder), failed},
			{time.Second, renewed, failed}, {time.Second, asked(probeFailed), failed}, {2 * time.Second, renewed, trusted}}},
		{"a renewal that comes very late", []step{
			{0, see(Closed), reported}, {20 * ms, asked(noResponder), suspected}, {100 * ms, asked(noResponder), failed},
			{400 * ms, renewed, failed}, {400 * ms, asked(noResponder), failed}}},
		{"the coordinator reconnects", []step{
			{0, see(Closed), reported}, {20 * ms, asked(noResponder), suspected}, {30 * ms, hold, leftToLease}, {100 * ms, asked(noResponder), leftToLease},
			{500 * ms, see(Closed), leftToLease}, {2 * time.Second, renewed, trusted}}},
		{"a sign while it reconnects", []step{
			{0, hold, trusted}, {999 * ms, see(Closed), trusted}, {time.Second, see(Closed), reported}}},
		{"it cannot be asked for", []step{
			{0, see(Closed), reported}, {20 * ms, asked(probeFailed), trusted}, {30 * ms, see(Closed), reported}, {50 * ms, asked(noResponder), suspected},
			{130 * ms, asked(probeFailed), leftToLease}}},
		{"it is over by the records", []step{
			{0, see(Closed), reported}, {20 * ms, asked(noResponder), suspected}, {30 * ms, func(d *failureDetector, _ time.Time) { d.forgetOthers("a", 8) }, trusted}}},
	} {
		t.Run(test.name, func(t *testing.T) {
			d, began := newFailureDetector(), time.Unix(1000, 0)
			for i, s := range test.steps {
				s.do(d, began.Add(s.at))
				got := trusted
				if x := d.suspicions[id]; x != nil {
					got = x.state
				}
				if got != s.want {
					t.Fatalf("after step %d, at %v: state %d, want %d", i, s.at, got, s.want)
				}
			}
		})
	}
}

// A simProcess is a process in the simulation.
type simProcess struct {
	id                  incarnation
	alive               bool
	connected           bool // connected
	died                time.Time
	renewed             time.Time
	back                time.Time // when it is connected again
	renewalsWhileFailed int       // renewals while it was held to have failed
}

// TestDetectorSimulation checks some rules, whatever happens to the processes, and in whatever order the
// coordinator sees it. A process that is there all the time is never suspected. No process fails before it
// was asked for twice, with the pause that its sign demands. Never do more processes fail within the
// brake's time than the brake allows. A process that was wrongly failed is back after two renewals at the
// latest. A dead one never comes back, although its last renewal may arrive late.
func TestDetectorSimulation(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	fails := 0
	for run := range natstest.Fewer(60) {
		fails += simulateFailureDetector(t, rand.New(rand.NewPCG(seed, uint64(run))))
	}
	if fails == 0 {
		t.Error("nobody ever failed")
	}
	t.Logf("%d failed", fails)
}

func simulateFailureDetector(t *testing.T, r *rand.Rand) (failed int) {
	const step = 5 * time.Millisecond
	members := 1 + r.IntN(60)
	lives := map[string]*simProcess{}
	now := time.Unix(1_000_000, 0)
	for i := range members {
		id := incarnation{string(rune('A' + i)), uint64(i + 1)}
		lives[id.pid] = &simProcess{id: id, alive: true, connected: true, renewed: now.Add(-time.Duration(r.IntN(1667)) * time.Millisecond)}
	}
	d := newFailureDetector()
	type pending struct {
		at time.Time
		f  func()
	}
	var queue []pending
	later := func(most time.Duration, f func()) {
		queue = append(queue, pending{now.Add(time.Duration(r.Int64N(int64(most) + 1))), f})
	}
	misses := map[incarnation][]time.Time{} // when nobody was found
	var fails []time.Time
	largeView := r.IntN(3) == 0 // many vanish at once
	for range 4000 {
		now = now.Add(step)
		for _, l := range lives {
			if l.alive && l.connected && now.Sub(l.renewed) > 1667*time.Millisecond {
				l.renewed = now
				later(400*time.Millisecond, func() {
					if d.failedBy(l.id) != 0 {
						l.renewalsWhileFailed++
					} else {
						l.renewalsWhileFailed = 0
					}
					d.observeRenewal(now, l.id)
					switch {
					case l.renewalsWhileFailed > 1 && d.failedBy(l.id) != 0:
						t.Fatalf("%v renewed twice and is held to have failed", l.id)
					case l.renewalsWhileFailed == 1 && !l.alive && d.failedBy(l.id) == 0: // two show that it lived on
						t.Fatalf("%v is dead and was cleared", l.id)
					}
				})
			}
			if l.alive && !l.connected && !now.Before(l.back) {
				l.connected = true
			}
		}
		vanish := 0
		if r.IntN(400) == 0 {
			vanish = 1
			if largeView {
				vanish = 1 + r.IntN(members)
			}
		}
		for _, l := range lives {
			if vanish == 0 {
				break
			}
			if !l.alive || !l.connected {
				continue
			}
			vanish--
			l.connected = false
			l.back = now.Add(time.Duration(r.IntN(4000)) * time.Millisecond)
			if r.IntN(2) == 0 {
				l.alive, l.died = false, now
			}
			s := Sign(1 + r.IntN(int(numSigns)-1))
			later(15*time.Millisecond, func() { d.observeSign(now, l.id, s, members) })
		}
		if r.IntN(3000) == 0 {
			d.ignoreSigns(now, reconnectGrace)
		}
		if r.IntN(50) == 0 { // a lie
			for _, l := range lives {
				d.observeSign(now, l.id, Unheard, members)
				break
			}
		}
		rest := queue[:0]
		due := []pending{}
		for _, p := range queue {
			if p.at.After(now) {
				rest = append(rest, p)
			} else {
				due = append(due, p)
			}
		}
		queue = rest
		for _, p := range due {
			p.f()
		}
		ask, _ := d.dueProbes(now)
		for _, id := range ask {
			l := lives[id.pid]
			later(10*time.Millisecond, func() {
				f, was := noResponder, d.failedBy(id)
				switch {
				case r.IntN(50) == 0:
					f = probeFailed
				case l.alive && l.connected:
					f = hasResponder
				}
				sign := Sign(0)
				if x := d.suspicions[id]; x != nil {
					sign = x.sign
				}
				d.observeProbe(now, id, f)
				if f == noResponder {
					misses[id] = append(misses[id], now)
				} else if f == hasResponder {
					misses[id] = nil
				}
				if was != 0 && d.failedBy(id) == 0 && f != hasResponder {
					t.Fatalf("%v was cleared, having not been found", id)
				}
				if was == 0 && d.failedBy(id) != 0 {
					m := misses[id]
					if len(m) < 2 || m[len(m)-1].Sub(m[len(m)-2]) < probeDelays[sign].second {
						t.Fatalf("%v failed by %d, having been missed at %v", id, sign, m)
					}
					if now.Before(d.ignoreUntil) {
						t.Fatalf("%v failed while no sign counts", id)
					}
					fails = append(fails, now)
				}
			})
		}
		for pid, inc := range d.suspects() {
			if l := lives[pid]; l.alive && l.connected && now.Sub(l.back) > 5*time.Second {
				t.Fatalf("%s %d is suspected %v after it came back", pid, inc, now.Sub(l.back))
			}
		}
	}
	for i := range fails {
		within := 0
		for _, at := range fails[i:] {
			if at.Sub(fails[i]) < probeDelays[Closed].second {
				within++
			}
		}
		// In each of the two seconds in which these began, there may have been as many signs as the brake
		// allows.
		if limit := 2 * max(massFailureCount, members/massFailureDivisor); within > limit {
			t.Fatalf("%d of %d failed within %v, want at most %d", within, members, probeDelays[Closed].second, limit)
		}
	}
	return len(fails)
}

// A process that dies while nothing else happens fails within the time of the ladder.
func TestDetectorFindsACrashInTime(t *testing.T) {
	for s := Closed; s < numSigns; s++ {
		d, now := newFailureDetector(), time.Unix(1000, 0)
		id := incarnation{"a", 1}
		d.observeSign(now, id, s, 10)
		end := now.Add(probeDelays[s].first + probeDelays[s].second)
		for d.failedBy(id) == 0 && !now.After(end) {
			ask, next := d.dueProbes(now)
			switch {
			case len(ask) == 1:
				d.observeProbe(now, id, noResponder)
			case next.After(now):
				now = next
			default:
				t.Fatalf("sign %d: nothing is due at %v", s, now)
			}
		}
		if d.failedBy(id) != s || len(d.suspects()) != 0 {
			t.Errorf("sign %d: failed(%v) = %d after %v", s, id, d.failedBy(id), end)
		}
	}
}

// If many processes vanish within a second, none of them fails before its lease has run out.
func TestDetectorIgnoresMassFailure(t *testing.T) {
	for members, limit := range map[int]int{5: 3, 39: 3, 40: 4, 1000: 100} {
		for n := limit; n <= limit+1; n++ {
			d, now := newFailureDetector(), time.Unix(1000, 0)
			ids := make([]incarnation, n)
			for i := range ids {
				ids[i] = incarnation{string(rune('a' + i)), 1}
				d.observeSign(now.Add(time.Duration(i)*10*time.Millisecond/time.Duration(n)), ids[i], Closed, members)
			}
			for range 60 {
				now = now.Add(5 * time.Millisecond)
				ask, _ := d.dueProbes(now)
				for _, id := range ask {
					d.observeProbe(now, id, noResponder)
				}
			}
			count := 0
			for _, id := range ids {
				if d.failedBy(id) != 0 {
					count++
				}
			}
			want := n
			if n > limit {
				want = 0
			}
			if count != want {
				t.Errorf("of %d members %d vanish: %d failed, want %d", members, n, count, want)
			}
		}
	}
}

// The threshold for a mass failure depends on the number of current members. PIDs that ended long ago, and whose claims are
// still read, do not raise it.
func TestMassFailureCountsCurrentMembers(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) { // all signs come at one moment
		for held, limit := range map[int]int{5: 3, 40: 4} {
			for n := limit; n <= limit+1; n++ {
				c := &memberTracker{
					Session: new(lease.Session), Logger: slog.New(slog.DiscardHandler),
					peers: map[string]*peerState{}, detector: newFailureDetector(),
				}
				var ids []incarnation
				for i := range held + 400 {
					id := incarnation{fmt.Sprint("p", i), uint64(i + 1)}
					p := &peerState{inc: id.inc, held: i < held, left: i >= held, member: &Member{PID: id.pid, Inc: id.inc}}
					c.peers[id.pid] = p
					ids = append(ids, id)
				}
				c.peers["young"] = &peerState{inc: 9999, held: true, member: &zeroMember} // its session was not seen
				if got := len(c.members()); got != held {
					t.Fatalf("%d members, want %d", got, held)
				}
				for _, id := range ids[:n] {
					c.handleReport(report{incarnation: id, sign: Unheard})
				}
				count := 0
				for _, id := range ids[:n] {
					if x := c.detector.suspicions[id]; x != nil && x.state == reported {
						count++
					}
				}
				if want := map[bool]int{true: n, false: 0}[n == limit]; count != want {
					t.Errorf("of %d members there are signs of %d: %d in doubt, want %d", held, n, count, want)
				}
			}
		}
	})
}

// Repeated evidence about one member counts once, and is not a mass failure.
func TestMassFailureCountsEachMemberOnce(t *testing.T) {
	d, began := newFailureDetector(), time.Unix(1000, 0)
	id := incarnation{"a", 1}
	d.ignoreSigns(began, massFailureWindow)
	for i := range 40 {
		now := began.Add(time.Duration(i) * 250 * time.Millisecond)
		d.observeSign(now, id, Unheard, 5)
		if got, want := d.suspicions[id] != nil, !now.Before(began.Add(massFailureWindow)); got != want {
			t.Fatalf("%v after the brake: in doubt is %v, want %v", now.Sub(began), got, want)
		}
	}
	d.forgetOthers("a", 2)
	now := began.Add(10 * time.Second)
	for i := range 3 { // with the one above
		now = now.Add(10 * time.Millisecond)
		d.observeSign(now, incarnation{string(rune('b' + i)), 1}, Unheard, 5)
	}
	if len(d.suspicions) != 3 {
		t.Errorf("%d in doubt of three others, want all", len(d.suspicions))
	}
}
