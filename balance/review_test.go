package balance

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The work of a share takes longer to stop than a lease. The others must not get
// its indices before, nor may the PID be given back.
func TestNodeLeaveWaitsForOnChange(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := nodeOn(t, s.Link(), "a")

		const stopping = 20 * time.Second
		var stopped time.Time
		_, err := Join(within(t, time.Minute), a, Config{Group: "g", OnChange: func(s Share) {
			if s.First < 0 {
				time.Sleep(stopping)
				stopped = time.Now()
			}
		}})
		natstest.Check(t, err)
		gb := in(t, s, "b", Config{})
		alone := make(chan time.Time, 1)
		go func() {
			for s, err := range gb.Shares(within(t, time.Minute)) {
				if err == nil && s.Total == 1 {
					alone <- time.Now()
					break
				}
			}
		}()
		natstest.Check(t, a.Leave(within(t, time.Minute)))
		if at := <-alone; stopped.IsZero() || at.Before(stopped) {
			t.Errorf("the others got the indices at %v, while OnChange ran until %v", at, stopped)
		}
	})
}

// A Join that fails while the server is away leaves nothing behind: not the name
// reserved, nor a wish that gives indices to nobody.
func TestJoinThatFailedCanBeRepeated(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		a := nodeOn(t, link, "a")
		gb := in(t, s, "b", Config{})
		link.CutReplies()
		began := time.Now()
		if _, err := Join(within(t, time.Second), a, Config{Group: "g"}); err == nil {
			t.Fatal("Join succeeded without an answer")
		}
		if took := time.Since(began); took > 4*time.Second {
			t.Errorf("Join has taken %v, and its context 1 s", took)
		}
		link.Heal()
		time.Sleep(time.Minute)
		if s := gb.Share(); s.Total != 1 {
			t.Errorf("share %v: a member that did not join has indices", s)
		}
		withdraw(t, inBy(t, a, link, Config{})) // the name is free
	})
}

// Members of the fabric come and go, but no members of the group. The group's coordinator is still heard.
// Otherwise all members would stand by for its claim.
func TestBeaconWhileTheFabricChanges(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		in(t, s, "a", Config{})
		time.Sleep(10 * time.Second)
		nc := s.Connect()
		beacons := natstest.Must(nc.SubscribeSync("fab.c.production.y.view-g-g.*"))(t)
		for range 10 {
			b := nodeOn(t, s.Link(), "b")
			time.Sleep(2 * time.Second)
			leaveFabric(t, b)
			time.Sleep(2 * time.Second)
		}
		if n, _, _ := beacons.Pending(); n < 4 {
			t.Errorf("%d beacons in 40 s, want one each 5 s", n)
		}
	})
}

// The member that coordinates the group leaves it at once, and the other member goes on.
func TestCoordinatorLeavesItsGroup(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := in(t, s, "a", Config{}), in(t, s, "b", Config{})
		began := time.Now()
		withdraw(t, a)
		b.awaitShare(t, time.Minute, 0, 1, 1)
		if took := time.Since(began); took > time.Second {
			t.Errorf("b has all indices after %v, want a settle window", took)
		}
	})
}
