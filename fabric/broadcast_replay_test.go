package fabric_test

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// idList collects the IDs of messages from several goroutines.
type idList struct {
	mu  sync.Mutex
	ids []uint64
}

func (l *idList) add(id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ids = append(l.ids, id)
}

func (l *idList) get() []uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.ids)
}

// collect adds the messages that n receives, and takes handlingTime for each.
func (l *idList) collect(t *testing.T, n *fabric.Node, handlingTime time.Duration) {
	go n.Handle(t.Context(), 1, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		l.add(m.ID)
		select {
		case <-time.After(handlingTime):
		case <-ctx.Done():
		}
		return nil, nil
	})
}

// An absence is a fabric in which evidence has removed the member "away" from the view, although
// its lease is valid. It returns when its link is healed.
type absence struct {
	sender, away      *fabric.Node
	link              *natstest.Link
	arrived, reported idList
}

type absenceConfig struct {
	passiveSender   bool
	lateSender      bool // it joins during the absence
	awayCoordinates bool
	lease           time.Duration // by default 15 s
}

func startAbsence(t *testing.T, s *natstest.Server, cfg absenceConfig) *absence {
	a := &absence{}
	common := func(c *fabric.Config) {
		c.Lease = cmp.Or(cfg.lease, 15*time.Second)
		c.Mode = fabric.Reliable
	}
	joinSender := sync.OnceFunc(func() {
		a.sender = join(t, s, "sender", common, func(c *fabric.Config) {
			c.Passive = cfg.passiveSender
			c.OnUndeliverable = func(u fabric.Undeliverable) { a.reported.add(u.ID) }
		})
	})
	joinAway := sync.OnceFunc(func() { a.away, a.link = joinLink(t, s, "away", smallInbox, common) })

	if cfg.awayCoordinates {
		joinAway()
	}
	witness := join(t, s, "witness", common)
	go witness.Handle(t.Context(), 1, accept)
	joinAway()
	if !cfg.lateSender {
		joinSender()
	}
	time.Sleep(3 * time.Second)

	a.link.Sever()
	time.Sleep(10 * time.Millisecond)
	mustSendMsg(t, t.Context(), witness, &fabric.Message{To: "away", Mode: fabric.Fast})
	time.Sleep(time.Second)
	joinSender()
	if a.isListed() {
		t.Fatal("evidence has not removed the disconnected member")
	}
	return a
}

func (a *absence) isListed() bool {
	return slices.ContainsFunc(a.sender.View().Members, func(m fabric.Member) bool { return m.PID == "away" })
}

// end returns as soon as the sender's view has the member again.
func (a *absence) end(t *testing.T) {
	t.Helper()
	a.link.Heal()
	for range a.sender.Changes(within(t, time.Minute)) {
		if a.isListed() {
			return
		}
	}
	t.Fatal("the member has not returned")
}

func (a *absence) broadcast(t *testing.T, count int) {
	t.Helper()
	for range count {
		natstest.Check(t, a.sender.Broadcast(t.Context(), nil))
	}
}

func idRange(first, last uint64) (ids []uint64) {
	for id := first; id <= last; id++ {
		ids = append(ids, id)
	}
	return ids
}

func TestBroadcastReachesAReconnectingMember(t *testing.T) {
	natstest.Medium(t)
	type messages = []fabric.Message
	var (
		small      = fabric.Message{To: fabric.Everyone}
		large      = fabric.Message{To: fabric.Everyone, Data: make([]byte, 400<<10)}
		acked      = fabric.Message{To: fabric.Everyone, Mode: fabric.Acked}
		largeAcked = fabric.Message{To: fabric.Everyone, Mode: fabric.Acked, Data: large.Data}
		largeFast  = fabric.Message{To: fabric.Everyone, Mode: fabric.Fast, Data: large.Data}
		direct     = fabric.Message{To: "away"}
		many       = slices.Repeat(messages{small}, 600) // more than a window
	)
	// The node numbers the messages from 1.
	for name, tt := range map[string]struct {
		absenceConfig
		during, after     messages
		arrived, reported []uint64
	}{
		"small and large":  {during: messages{small, large, small}, arrived: idRange(1, 3)},
		"passive sender":   {absenceConfig: absenceConfig{passiveSender: true}, during: messages{small}, arrived: idRange(1, 1)},
		"new sender":       {absenceConfig: absenceConfig{lateSender: true}, during: messages{small}, arrived: idRange(1, 1)},
		"coordinator":      {absenceConfig: absenceConfig{awayCoordinates: true}, during: messages{small}, arrived: idRange(1, 1)},
		"Acked":            {during: messages{acked, largeAcked, small}, arrived: []uint64{3}, reported: []uint64{1, 2}},
		"Fast":             {during: messages{largeFast, small}, arrived: []uint64{2}},
		"then a broadcast": {during: many, after: messages{small}, arrived: idRange(1, 601)},
		"then a direct":    {during: many, after: messages{direct}, arrived: idRange(1, 601)},
		"between directs":  {during: messages{direct, small, direct, small}, after: messages{direct}, arrived: idRange(1, 5)},
		"Acked and direct": {during: messages{small, acked, small, direct}, arrived: []uint64{1, 3, 4}, reported: []uint64{2}},
		"overtaken":        {during: messages{large, direct, small}, arrived: []uint64{2, 3}, reported: []uint64{1}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a := startAbsence(t, s, tt.absenceConfig)
			a.arrived.collect(t, a.away, time.Millisecond)
			for _, m := range tt.during {
				mustSendMsg(t, t.Context(), a.sender, &m)
			}
			a.end(t)
			for _, m := range tt.after {
				mustSendMsg(t, t.Context(), a.sender, &m)
			}

			err := a.sender.Flush(t.Context())
			if tt.reported == nil {
				natstest.Check(t, err)
			} else if !errors.Is(err, fabric.ErrUnreachable) {
				t.Errorf("Flush returned %v, want ErrUnreachable", err)
			}
			leave(t, a.sender) // so only what Flush has waited for can arrive
			time.Sleep(time.Second)

			if got := a.arrived.get(); !slices.Equal(got, tt.arrived) {
				t.Errorf("arrived: %v, want %v", got, tt.arrived)
			}
			if got := a.reported.get(); !slices.Equal(got, tt.reported) {
				t.Errorf("reported: %v, want %v", got, tt.reported)
			}
		})
	}
}

func TestIdleSenderReplaysBroadcasts(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startAbsence(t, s, absenceConfig{})
		a.broadcast(t, 1)
		a.link.Heal()
		natstest.Must(a.away.Receive(within(t, 15*time.Second)))(t)
	})
}

func TestFlushWaitsForASlowReplay(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startAbsence(t, s, absenceConfig{})
		a.arrived.collect(t, a.away, 10*time.Millisecond)
		a.broadcast(t, 1500) // which takes longer than the default timeout
		a.end(t)
		mustFlush(t, t.Context(), a.sender)
		leave(t, a.sender)

		time.Sleep(5 * time.Second)
		if got := len(a.arrived.get()); got != 1500 {
			t.Errorf("%d broadcasts arrived, want 1500", got)
		}
	})
}

// The member could be waiting for the very goroutine that sends the direct message.
func TestStalledReplayLetsLaterMessagesPass(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const count = 50 // more than the window takes, and nothing reads the inbox
		a := startAbsence(t, s, absenceConfig{})
		for range count {
			natstest.Check(t, a.sender.Broadcast(t.Context(), make([]byte, 100<<10)))
		}
		a.end(t)

		mustSend(t, within(t, 11*time.Second), a.sender, "away", nil)
		if err := a.sender.Flush(t.Context()); !errors.Is(err, fabric.ErrUnreachable) {
			t.Errorf("Flush returned %v, want ErrUnreachable", err)
		}

		a.arrived.collect(t, a.away, 0)
		time.Sleep(time.Second)
		got := slices.Sorted(slices.Values(append(a.arrived.get(), a.reported.get()...)))
		if want := idRange(1, count+1); !slices.Equal(got, want) {
			t.Errorf("arrived or reported: %v, want %v", got, want)
		}
	})
}

func TestSlowReplayHidesNoStallOfAnother(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const excess = 400
		a := startAbsence(t, s, absenceConfig{}) // nothing reads the inbox of this member
		slow, link := joinLink(t, s, "slow", smallInbox)
		a.arrived.collect(t, slow, 40*time.Millisecond)
		link.Sever()
		time.Sleep(10 * time.Millisecond)
		mustSendMsg(t, t.Context(), a.sender, &fabric.Message{To: "slow"})
		time.Sleep(time.Second)

		a.broadcast(t, window+excess)
		link.Heal()
		a.end(t)
		time.Sleep(11 * time.Second)
		if got := len(a.reported.get()); got != excess {
			t.Errorf("%d broadcasts were reported, want %d", got, excess)
		}
	})
}

func TestDrainCountsAStalledReplay(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startAbsence(t, s, absenceConfig{})
		a.broadcast(t, window+10)
		a.end(t)

		err := a.sender.Drain(within(t, time.Second))
		if lost, ok := errors.AsType[*fabric.DrainError](err); !ok || lost.Unacknowledged != 10 {
			t.Errorf("Drain returned %v, want 10 unacknowledged messages", err)
		}
	})
}

func TestCrashDuringAReplayIsReported(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startAbsence(t, s, absenceConfig{})
		a.broadcast(t, window+10)
		a.end(t)
		time.Sleep(time.Second)
		a.link.Sever()

		time.Sleep(30 * time.Second)
		if got, want := a.reported.get(), idRange(window+1, window+10); !slices.Equal(got, want) {
			t.Errorf("reported: %v, want %v", got, want)
		}
	})
}

func TestBroadcastsIgnoreACrashedMember(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startAbsence(t, s, absenceConfig{})
		began := time.Now()
		a.broadcast(t, 2*window)
		mustSendMsg(t, t.Context(), a.sender, &fabric.Message{To: fabric.Everyone, Mode: fabric.Acked})
		mustFlush(t, t.Context(), a.sender)
		if took := time.Since(began); took > time.Second {
			t.Errorf("the broadcasts and Flush took %v, want no wait", took)
		}

		successor := join(t, s, "away")
		expectNoMessage(t, successor, 5*time.Second)
		natstest.Check(t, a.sender.Drain(within(t, time.Second)))
		if got := a.reported.get(); len(got) > 0 {
			t.Errorf("reported: %v, want nothing", got)
		}
	})
}

// Three broadcasts go ahead of a direct message, and their link fails.
func TestEarlyBroadcastsAreReportedOnlyAtAReturn(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		beforeDirect time.Duration
		returns      bool
		reported     []uint64
	}{
		"crash":         {reported: []uint64{4}},
		"expired lease": {beforeDirect: 20 * time.Second, reported: []uint64{4}},
		"late return":   {returns: true, reported: []uint64{4, 1, 2, 3}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a := startAbsence(t, s, absenceConfig{lease: 20 * time.Second})
			a.broadcast(t, 3)
			time.Sleep(tt.beforeDirect)
			mustSend(t, t.Context(), a.sender, "away", nil)
			time.Sleep(12 * time.Second) // a new link waits about 10 s
			if tt.returns {
				a.end(t)
			}

			time.Sleep(10 * time.Second)
			if got := a.reported.get(); !slices.Equal(got, tt.reported) {
				t.Errorf("reported: %v, want %v", got, tt.reported)
			}
		})
	}
}
