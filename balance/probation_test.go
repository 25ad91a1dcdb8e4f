package balance

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestProbation(t *testing.T) {
	for _, tt := range []struct {
		strikes int
		bound   time.Duration
		want    time.Duration
	}{
		{0, DefaultProbation, 0}, {2, DefaultProbation, 0}, {3, DefaultProbation, time.Second}, {4, DefaultProbation, 2 * time.Second},
		{7, DefaultProbation, 16 * time.Second}, {8, DefaultProbation, 30 * time.Second}, {maxStrikes, MaxProbation, MaxProbation},
		{3, 500 * time.Millisecond, 500 * time.Millisecond}, {9, -1, 0}, {9, 0, 0}, {-1, DefaultProbation, 0},
	} {
		if got := (viewPlanner{maxProbation: tt.bound}).probationTime(tt.strikes); got != tt.want {
			t.Errorf("probation(%d), at most %v = %v, want %v", tt.strikes, tt.bound, got, tt.want)
		}
	}
}

// A probationModel computes views while members join, crash, leave or stay, and tracks independently which
// of them should be on probation.
type probationModel struct {
	t       *testing.T
	k       placement.Kind
	view    *roster.View
	members map[string]roster.Member
	fails   map[string]int // in a row, by PID, those that changed something for others
	up      map[string]time.Duration
	ended   map[membershipID]bool // whether it failed
	kept    map[membershipID]bool
	inc     uint64
}

func (p *probationModel) join(pid string) {
	p.inc++
	p.members[pid] = roster.Member{PID: pid, Inc: p.inc, Workers: 1, Membership: p.inc, Kind: p.k.String()}
	p.up[pid] = 0
}

func (p *probationModel) end(pid string, failed, kept bool) {
	m := p.members[pid]
	p.ended[membershipOf(&m)], p.kept[membershipOf(&m)] = failed, kept
	delete(p.members, pid)
	switch {
	case !failed:
		p.fails[pid] = 0
	case !kept:
		p.fails[pid]++
	}
	if kept {
		p.join(pid)
	}
}

// step plans and writes the next view, and checks it.
func (p *probationModel) step() {
	p.t.Helper()
	po := viewPlanner{
		acked: map[membershipID]uint64{}, ended: map[membershipID]bool{}, rejoined: p.kept, maxProbation: DefaultProbation, uptime: map[membershipID]time.Duration{},
		failed: func(m *roster.Member) (bool, roster.Sign) { return p.ended[membershipOf(m)], 0 },
	}
	for id := range p.ended {
		po.ended[id] = true
	}
	next := &roster.View{Epoch: p.view.Epoch + 1, Kind: p.view.Kind, Units: p.view.Units}
	for _, pid := range slices.Sorted(maps.Keys(p.members)) {
		m := p.members[pid]
		next.Members = append(next.Members, &m)
		po.uptime[membershipOf(&m)] = p.up[pid]
	}
	po.plan(p.view, next)
	next.Gone = slices.Clone(p.view.Gone)
	for _, old := range p.view.Members {
		if m, ok := next.Find(old.PID); !ok || m.Inc != old.Inc {
			next.Gone = append(next.Gone, po.departureOf(old))
		}
	}
	p.check(next)
	again := &roster.View{Epoch: next.Epoch + 1, Kind: next.Kind, Units: next.Units}
	for _, m := range next.Members {
		bare := *m
		bare.Assignment = roster.Assignment{}
		again.Members = append(again.Members, &bare)
	}
	po.plan(next, again)
	for i, m := range again.Members {
		if o := next.Members[i]; m.Strikes != o.Strikes || m.Probation != o.Probation {
			p.t.Fatalf("planned again %+v becomes %+v", o, m)
		}
	}
	p.view = next
}

func (p *probationModel) check(next *roster.View) {
	p.t.Helper()
	work, held := 0, 0
	for _, m := range next.Members {
		up, fails := p.up[m.PID], min(p.fails[m.PID], maxStrikes)
		wait := (viewPlanner{maxProbation: DefaultProbation}).probationTime(fails)
		if up >= wait+strikeTTL {
			fails, p.fails[m.PID] = 0, 0
		}
		if m.Strikes != fails {
			p.t.Fatalf("%s failed %d times in a row and has %d strikes, after %v: %+v", m.PID, fails, m.Strikes, up, next)
		}
		old, ok := p.view.Find(m.PID)
		goesOn := ok && (membershipOf(old) == membershipOf(m) || p.kept[membershipOf(old)])
		switch {
		case m.Probation && fails < probationStrikes:
			p.t.Fatalf("%s is on probation after %d failures", m.PID, fails)
		case m.Probation && up >= DefaultProbation:
			p.t.Fatalf("%s is on probation after %v", m.PID, up)
		case m.Probation && goesOn && !old.Probation:
			p.t.Fatalf("%s was admitted and is on probation", m.PID)
		case m.Probation && placement.Workers(m) > 0:
			p.t.Fatalf("%s is on probation and gets something", m.PID)
		}
		if m.Probation {
			held++
		} else {
			work++
		}
	}
	for _, m := range next.Members { // held back as long as it must be
		old, ok := p.view.Find(m.PID)
		fresh := !ok || membershipOf(old) != membershipOf(m) && !p.kept[membershipOf(old)]
		if wait := (viewPlanner{maxProbation: DefaultProbation}).probationTime(m.Strikes); fresh && !m.Probation && p.up[m.PID] < wait && work > len(next.Members)-held {
			p.t.Fatalf("%s with %d strikes is admitted at once: %+v", m.PID, m.Strikes, next)
		}
	}
	if work == 0 && held > 0 {
		p.t.Fatalf("nobody does the work: %+v", next)
	}
}

// FuzzProbation: the strikes of a PID are its failures in a row, whichever coordinator counts them. A PID
// with three strikes is held back for its time and no longer, and not at all if there is nobody else. A
// member that was admitted stays admitted.
func FuzzProbation(f *testing.F) {
	for i := range 8 {
		f.Add(uint64(i), uint8(i), 200)
	}
	f.Fuzz(func(t *testing.T, seed uint64, which uint8, steps int) {
		r := rand.New(rand.NewPCG(seed, 5))
		ks := []placement.Kind{{}, {Sticky: true}, {Mode: placement.StrictIndex}, {Partitioned: true}}
		p := &probationModel{
			t: t, k: ks[int(which)%len(ks)], view: &roster.View{}, members: map[string]roster.Member{}, fails: map[string]int{},
			up: map[string]time.Duration{}, ended: map[membershipID]bool{}, kept: map[membershipID]bool{},
		}
		for range min(max(steps, 0), 300) {
			pid := fmt.Sprint("m", r.IntN(4))
			switch _, here := p.members[pid]; {
			case !here:
				p.join(pid)
			case r.IntN(40) == 0: // another coordinator has seen nobody yet
				for pid := range p.up {
					p.up[pid] = 0
				}
			case r.IntN(3) == 0:
				wait := time.Duration(r.IntN(3000)) * time.Millisecond
				if r.IntN(6) == 0 {
					wait = time.Duration(r.IntN(120)) * time.Second
				}
				for pid := range p.up {
					p.up[pid] += wait
				}
			default:
				p.end(pid, r.IntN(12) > 0, r.IntN(5) == 0)
			}
			p.step()
		}
	})
}

// standing returns how o stands, as m sees it.
func (m *testMember) standing(pid string) string {
	for _, p := range m.Members() {
		if string(p.PID) == pid {
			return p.Standing.String()
		}
	}
	return "no member"
}

// If a member crashes again and again, it is admitted later each time, even by the next coordinator, until
// it has been up for a while. A member that leaves, or whose place is kept, is never held back.
func TestClusterProbation(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := joinGroup(t, s, "a", Config{}), joinGroup(t, s, "b", Config{})
		c := joinGroup(t, s, "c", Config{Workers: 2})
		var over []*testMember
		crash := func() {
			t.Helper()
			c.link.Cut()
			over = append(over, c)                       // its node finds that out at the end
			c = joinGroup(t, s, "c", Config{Workers: 2}) // waits for the lease
		}
		for i := range 2 {
			crash()
			if got := c.Share(); got.First != 2 {
				t.Errorf("c has %v after %d crashes", got, i+1)
			}
		}
		held := func(want time.Duration, total int, others *testMember) {
			t.Helper()
			if got := c.Share(); got.First != -1 {
				t.Errorf("c has %v, and is to be on probation", got)
			}
			c.awaitShare(t, time.Minute, -1, 0, total)
			others.await(t, "a probation", func() bool { return others.standing("c") == "probation" })
			if got := c.standing("c"); got != "probation" {
				t.Errorf("c sees that it is %q", got)
			}
			took := c.awaitShare(t, time.Minute, total, 2, total+2)
			if most := want + time.Second; took < want-2*DefaultSettle || took > most {
				t.Errorf("c is admitted after %v, want %v", took, want)
			}
			others.awaitShare(t, time.Minute, total-1, 1, total+2)
			if got := others.standing("c"); got != "active" {
				t.Errorf("c has its indices and is %q", got)
			}
		}
		crash()
		held(time.Second, 2, b)
		crash()
		// The coordinator goes: the next one knows of it from the view.
		leaveFabric(t, a.node)
		b.awaitShare(t, time.Minute, 0, 1, 1)
		held(2*time.Second, 1, b)
		time.Sleep(strikeTTL + 5*time.Second)
		crash()
		if got := c.Share(); got.First < 0 {
			t.Errorf("c crashed once after a quiet minute and has %v", got)
		}
		for _, m := range over {
			m.link.Heal()
			<-m.Context().Done()
		}
		for range 6 { // restarts
			leaveFabric(t, c.node)
			if c = joinGroup(t, s, "c", Config{Workers: 2}); c.Share().First < 0 {
				t.Fatalf("c left, came back and has %v", c.Share())
			}
		}
		leaveGroup(t, c, b)
	})
}

// Nobody is held back if Probation is off. With Rejoin a crash changes nothing for anybody, so it is no reason either.
func TestClusterWithoutProbation(t *testing.T) {
	natstest.Medium(t)
	for _, cfg := range []Config{{Probation: -1}, {Rejoin: time.Minute}} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, b := joinGroup(t, s, "a", Config{Probation: cfg.Probation}), joinGroup(t, s, "b", cfg)
			a.awaitShare(t, time.Minute, 0, 1, 2)
			for range 5 {
				old := b
				old.link.Cut()
				b = joinGroup(t, s, "b", cfg)
				old.link.Heal()
				<-old.Context().Done()
				if got := b.Share(); got.First != 1 {
					t.Fatalf("%+v: b has %v", cfg, got)
				}
			}
			if cfg.Rejoin > 0 && (len(a.sharesSeen()) > 2 || a.standing("b") != "active") {
				t.Errorf("a was told %v, and b is %s", a.sharesSeen(), a.standing("b"))
			}
			leaveGroup(t, a, b)
		})
	}
}

// In a strict mode, and with partitions, it is the same: others have the work meanwhile.
func TestClusterProbationStrict(t *testing.T) {
	natstest.Long(t)
	for _, cfg := range []Config{{Mode: StrictIndex}, {Mode: StrictIndex, Partitions: 16, MoveBudget: -1}} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			units := func(m *testMember) int { return m.state.Load().held().Count() }
			all := max(cfg.Partitions, 2) // of two members
			a, b := joinGroup(t, s, "a", cfg), joinGroup(t, s, "b", cfg)
			var over []*testMember
			for range probationStrikes {
				b.until(t, "its half", func() bool { return units(b) == all/2 })
				b.link.Cut()
				over = append(over, b)
				b = joinGroup(t, s, "b", cfg)
			}
			if got := b.standing("b"); got != "probation" || units(b) != 0 {
				t.Errorf("b is %q and has %d", got, units(b))
			}
			began := time.Now()
			if cfg.Partitions > 0 {
				a.until(t, "all of them", func() bool { return units(a) == all })
			}
			b.until(t, "its half", func() bool { return units(b) == all/2 })
			if took := time.Since(began); took < firstProbation-2*DefaultSettle || took > firstProbation+time.Second {
				t.Errorf("b was admitted after %v, want %v", took, firstProbation)
			}
			for _, m := range over {
				m.link.Heal()
				<-m.Context().Done()
			}
			leaveGroup(t, b, a)
		})
	}
}
