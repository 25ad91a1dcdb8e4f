package fabric_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A memberOutage is a fabric with a coordinator, and the member "away", whose connection the test
// breaks. A sender joins when the test says so.
type memberOutage struct {
	t    *testing.T
	join joinFunc

	witness, away, sender *fabric.Node
	link                  *natstest.Link // of away
	arrived, reported     idList
	givenUp               atomic.Int64 // the sender's log lines about missing members
}

// runMemberOutage runs test on one server and on three.
func runMemberOutage(t *testing.T, name string, test func(*testing.T, *memberOutage)) {
	t.Run(name, func(t *testing.T) {
		onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
			o := &memberOutage{t: t, join: join}
			o.witness, _ = join("witness")
			go o.witness.Handle(t.Context(), 1, accept)
			o.away, o.link = join("away")
			o.arrived.collect(t, o.away, 0)
			defer o.link.Heal()
			time.Sleep(time.Second)

			test(t, o)
		})
	})
}

func (o *memberOutage) joinSender(mode fabric.Mode, tune ...func(*fabric.Config)) {
	o.sender, _ = o.join("sender", append(tune, func(c *fabric.Config) {
		c.Mode = mode
		c.OnUndeliverable = func(u fabric.Undeliverable) { o.reported.add(u.ID) }
		c.Logger = natstest.OnLog(func(r slog.Record) {
			if strings.HasPrefix(r.Message, "leaving while a member is disconnected") {
				o.givenUp.Add(1)
			}
		})
	})...)
}

// disconnect breaks the connection of away, which can reconnect after d.
func (o *memberOutage) disconnect(d time.Duration) {
	o.link.Sever()
	timer := time.AfterFunc(d, o.link.Heal)
	o.t.Cleanup(func() { timer.Stop() })
	time.Sleep(10 * time.Millisecond)
}

// removeFromView makes the coordinator notice that away is disconnected.
func (o *memberOutage) removeFromView() {
	mustSendMsg(o.t, o.t.Context(), o.witness, &fabric.Message{To: "away", Mode: fabric.Fast})
	nodetest.AwaitView(o.t, o.witness, func(v fabric.View) bool {
		return !slices.ContainsFunc(v.Members, func(m fabric.Member) bool { return m.PID == "away" })
	})
	time.Sleep(10 * time.Millisecond)
}

func (o *memberOutage) broadcast(count, size int) {
	for range count {
		natstest.Check(o.t, o.sender.Broadcast(o.t.Context(), make([]byte, size)))
	}
}

func (o *memberOutage) want(arrived, reported []uint64) {
	o.t.Helper()
	if got := o.arrived.get(); !slices.Equal(got, arrived) {
		o.t.Errorf("arrived: %v, want %v", got, arrived)
	}
	if got := o.reported.get(); !slices.Equal(got, reported) {
		o.t.Errorf("reported: %v, want %v", got, reported)
	}
}

func TestSenderThatJoinsDuringAnOutageOwesItsBroadcasts(t *testing.T) {
	natstest.Medium(t)
	for _, mode := range []fabric.Mode{fabric.Standard, fabric.Reliable} {
		runMemberOutage(t, mode.String(), func(t *testing.T, o *memberOutage) {
			o.disconnect(2 * time.Second)
			o.removeFromView()
			o.joinSender(mode)

			for range 50 { // these continue while the member reconnects and is listed again
				o.broadcast(1, 0)
				time.Sleep(50 * time.Millisecond)
			}
			time.Sleep(3 * time.Second)

			o.want(idRange(1, 50), nil)
		})
	}
}

func TestBroadcastsFollowAMemberThatLosesItsLease(t *testing.T) {
	natstest.Medium(t)
	for _, row := range []struct {
		mode              fabric.Mode
		arrived, reported []uint64
	}{
		{mode: fabric.Standard, arrived: idRange(1, 6)},
		{mode: fabric.Reliable, arrived: idRange(1, 6)},
		{mode: fabric.Acked, reported: idRange(1, 6)},
	} {
		runMemberOutage(t, row.mode.String(), func(t *testing.T, o *memberOutage) {
			o.joinSender(row.mode)
			incarnation := o.away.Incarnation()
			o.disconnect(8 * time.Second)
			o.removeFromView()

			o.broadcast(3, 0)
			time.Sleep(7 * time.Second)
			o.broadcast(3, 0)
			time.Sleep(10 * time.Second)

			if o.away.Incarnation() == incarnation {
				t.Fatal("the member has kept its lease")
			}
			o.want(row.arrived, row.reported)
		})
	}
}

// The direct message takes the broadcasts onto a link, which fails with the member's lease.
func TestEarlyBroadcastsAreReportedAfterARejoin(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "Reliable", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Reliable)
		o.disconnect(8 * time.Second)
		o.removeFromView()

		o.broadcast(2, 0)
		mustSend(t, t.Context(), o.sender, "away", nil)
		time.Sleep(20 * time.Second)

		o.want(nil, []uint64{3, 1, 2})
	})
}

func TestRequestStaysBehindMissedReliableBroadcasts(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "Reliable", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Reliable)
		o.disconnect(time.Second)
		o.removeFromView()
		o.broadcast(3, 0)

		// With this delay, the member is connected for some time before the view lists it.
		o.link.Delay(20 * time.Millisecond)
		nodetest.Until(t, func() error {
			_, err := o.sender.RequestMsg(t.Context(), &fabric.Message{To: "away", ID: 99})
			return err
		})
		time.Sleep(3 * time.Second)

		o.want([]uint64{1, 2, 3, 99}, nil)
	})
}

func TestRequestToACrashedMemberFailsNoFlush(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "Reliable", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Reliable)
		o.disconnect(time.Hour)
		o.removeFromView()
		o.broadcast(3, 0)

		if _, err := o.sender.Request(t.Context(), "away", nil); err == nil {
			t.Error("Request returned nil, want an error")
		}
		mustFlush(t, within(t, time.Second), o.sender)
	})
}

var waysToLeave = map[string]func(*fabric.Node, context.Context) error{
	"Leave": (*fabric.Node).Leave,
	"Drain": (*fabric.Node).Drain,
}

func TestLeavingSenderWaitsForAReconnectingMember(t *testing.T) {
	natstest.Medium(t)
	all := idRange(1, 3)
	for name, row := range map[string]struct {
		mode              fabric.Mode
		size              int
		listed, passive   bool
		arrived, reported []uint64
	}{
		"the view still lists the member": {mode: fabric.Standard, listed: true, arrived: all},
		"Reliable, on the link":           {mode: fabric.Reliable, listed: true, arrived: all},
		"Standard":                        {mode: fabric.Standard, arrived: all},
		"a passive sender":                {mode: fabric.Standard, passive: true, arrived: all},
		"Reliable":                        {mode: fabric.Reliable, arrived: all},
		"Acked":                           {mode: fabric.Acked, reported: all},
		"large":                           {mode: fabric.Standard, size: 300 << 10, reported: all},
	} {
		for call, end := range waysToLeave {
			runMemberOutage(t, name+", "+call, func(t *testing.T, o *memberOutage) {
				o.disconnect(time.Second)
				if !row.listed {
					o.removeFromView()
				}
				o.joinSender(row.mode, func(c *fabric.Config) { c.Passive = row.passive })

				o.broadcast(3, row.size)
				if err := end(o.sender, t.Context()); err != nil && row.reported == nil {
					t.Errorf("%s returned %v, want nil", call, err)
				}
				time.Sleep(time.Second)

				o.want(row.arrived, row.reported)
				if got := o.givenUp.Load(); got != 0 {
					t.Errorf("the sender has logged %d missing members, want none", got)
				}
			})
		}
	}
}

func TestCrashFailsNoLeavingSender(t *testing.T) {
	natstest.Medium(t)
	const soon = 300 * time.Millisecond
	for name, row := range map[string]struct {
		mode                fabric.Mode
		listed, joinsLate   bool
		sinceCrash, timeout time.Duration
		limit               time.Duration
		lines               int64
	}{
		"the view still lists the member": {listed: true, timeout: time.Minute, limit: 2*time.Second + soon, lines: 1},
		"Standard":                        {timeout: time.Minute, limit: 2*time.Second + soon, lines: 1},
		"Reliable":                        {mode: fabric.Reliable, timeout: time.Minute, limit: 2*time.Second + soon, lines: 1},
		"Reliable, on the link":           {mode: fabric.Reliable, listed: true, timeout: time.Minute, limit: 2*time.Second + soon, lines: 1},
		"a short deadline, on the link":   {mode: fabric.Reliable, listed: true, timeout: time.Second, limit: time.Second, lines: 1},
		"a short deadline":                {listed: true, timeout: time.Second, limit: time.Second, lines: 1},
		"the crash was 2 s ago":           {sinceCrash: 2 * time.Second, timeout: time.Minute, limit: soon, lines: 1},
		"a new sender after the lease":    {joinsLate: true, sinceCrash: time.Minute, timeout: time.Minute, limit: soon},
	} {
		for call, end := range waysToLeave {
			runMemberOutage(t, name+", "+call, func(t *testing.T, o *memberOutage) {
				if !row.joinsLate {
					o.joinSender(row.mode)
				}
				o.disconnect(time.Hour)
				if !row.listed {
					o.removeFromView()
				}
				time.Sleep(row.sinceCrash)
				if row.joinsLate {
					o.joinSender(row.mode)
				}

				o.broadcast(1, 0)
				began := time.Now()
				natstest.Check(t, end(o.sender, within(t, row.timeout)))

				if took := time.Since(began); took > row.limit {
					t.Errorf("%s took %v, want at most %v", call, took, row.limit)
				}
				if got := o.givenUp.Load(); got != row.lines {
					t.Errorf("the sender has logged %d missing members, want %d", got, row.lines)
				}
				o.want(nil, nil)
			})
		}
	}
}

// broadcastBeforeTheViewChanges leaves the broadcasts 2 and 3 on an established link to away, which
// can reconnect after the given outage. The first broadcast arrives.
func (o *memberOutage) broadcastBeforeTheViewChanges(outage time.Duration) {
	o.broadcast(1, 0)
	mustFlush(o.t, o.t.Context(), o.sender)
	o.disconnect(outage)
	o.broadcast(2, 0)
}

func TestLeavingWithBroadcastsOnTheLinkToAMissingMember(t *testing.T) {
	natstest.Medium(t)
	const wait = 2300 * time.Millisecond
	first, all := idRange(1, 1), idRange(1, 3)
	for name, row := range map[string]struct {
		outage, sinceOutage time.Duration
		limit               time.Duration
		arrived             []uint64
		lines               int64
	}{
		"it has crashed":       {outage: time.Hour, limit: wait, arrived: first, lines: 1},
		"it crashed 2 s ago":   {outage: time.Hour, sinceOutage: 2 * time.Second, limit: 300 * time.Millisecond, arrived: first, lines: 1},
		"it returns":           {outage: time.Second, limit: wait, arrived: all},
		"it has just returned": {outage: time.Second, sinceOutage: 2100 * time.Millisecond, limit: time.Second, arrived: all},
	} {
		for call, end := range waysToLeave {
			runMemberOutage(t, name+", "+call, func(t *testing.T, o *memberOutage) {
				o.joinSender(fabric.Reliable)
				o.broadcastBeforeTheViewChanges(row.outage)
				time.Sleep(row.sinceOutage)

				began := time.Now()
				natstest.Check(t, end(o.sender, within(t, time.Minute)))

				if took := time.Since(began); took > row.limit {
					t.Errorf("%s took %v, want at most %v", call, took, row.limit)
				}
				if got := o.givenUp.Load(); got != row.lines {
					t.Errorf("the sender has logged %d missing members, want %d", got, row.lines)
				}
				time.Sleep(time.Second)
				o.want(row.arrived, nil)
			})
		}
	}
}

func TestLargeBroadcastToACrashedMemberFailsNoLeavingSender(t *testing.T) {
	natstest.Medium(t)
	for name, row := range map[string]struct {
		size    int
		refused bool
	}{
		"it fits the window":       {size: 300 << 10},
		"it is aborted on the way": {size: 8 << 20, refused: true},
	} {
		for call, end := range waysToLeave {
			runMemberOutage(t, name+", "+call, func(t *testing.T, o *memberOutage) {
				o.joinSender(fabric.Standard)
				o.broadcast(4, 300<<10) // these widen the window
				mustFlush(t, t.Context(), o.sender)
				o.disconnect(time.Hour)
				if err := o.sender.Broadcast(t.Context(), make([]byte, row.size)); (err != nil) != row.refused {
					t.Fatalf("Broadcast returned %v, want an error: %t", err, row.refused)
				}

				began := time.Now()
				natstest.Check(t, end(o.sender, within(t, time.Minute)))

				if took := time.Since(began); took > 2300*time.Millisecond {
					t.Errorf("%s took %v, want about 2 s", call, took)
				}
				o.want(idRange(1, 4), nil)
			})
		}
	}
}

// The link fails when the lease ends, which must cause no report once the sender is leaving.
func TestLeaseOfACrashedMemberEndsWhileASenderLeaves(t *testing.T) {
	natstest.Medium(t)
	for call, end := range waysToLeave {
		runMemberOutage(t, call, func(t *testing.T, o *memberOutage) {
			o.joinSender(fabric.Reliable)
			o.disconnect(time.Hour)
			time.Sleep(o.away.LeaseLeft() - 500*time.Millisecond)
			o.broadcast(1, 0)

			natstest.Check(t, end(o.sender, within(t, time.Minute)))
			o.want(nil, nil)
		})
	}
}

// A handler keeps the drain going while the member's lease ends, which fails the link.
func TestLongDrainReportsBroadcastsOnlyIfTheMemberRejoins(t *testing.T) {
	natstest.Medium(t)
	for name, row := range map[string]struct {
		outage            time.Duration
		arrived, reported []uint64
	}{
		"it rejoins":     {outage: 8 * time.Second, arrived: []uint64{1, 4}, reported: idRange(2, 3)},
		"it has crashed": {outage: time.Hour, arrived: idRange(1, 1)},
	} {
		runMemberOutage(t, name, func(t *testing.T, o *memberOutage) {
			o.joinSender(fabric.Reliable, func(c *fabric.Config) { c.FinishTimeout = time.Minute })
			go o.sender.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				time.Sleep(15 * time.Second)
				return nil, o.sender.Broadcast(ctx, nil)
			})
			natstest.Check(t, o.witness.SendMsg(t.Context(), &fabric.Message{To: "sender", Mode: fabric.Acked}))
			o.broadcastBeforeTheViewChanges(row.outage)

			natstest.Check(t, o.sender.Drain(within(t, 5*time.Minute)))
			time.Sleep(time.Second)

			o.want(row.arrived, row.reported)
		})
	}
}

// The drain itself excuses the member, but a handler that asks must learn the truth.
func TestFlushInADrainFailsForAMissingMember(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "Reliable", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Reliable)
		flushed := make(chan error, 1)
		go o.sender.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
			time.Sleep(time.Second)
			flushed <- o.sender.Flush(ctx)
			return nil, nil
		})
		natstest.Check(t, o.witness.SendMsg(t.Context(), &fabric.Message{To: "sender", Mode: fabric.Acked}))
		o.broadcastBeforeTheViewChanges(time.Hour)

		natstest.Check(t, o.sender.Drain(within(t, time.Minute)))
		if err := natstest.Await(t, "the handler's Flush", flushed); !errors.Is(err, fabric.ErrUnreachable) {
			t.Errorf("Flush returned %v, want ErrUnreachable", err)
		}
	})
}

func TestLeaveReportsDirectSendsToACrashedMember(t *testing.T) {
	natstest.Medium(t)
	for _, mode := range []fabric.Mode{fabric.Standard, fabric.Reliable} {
		runMemberOutage(t, mode.String(), func(t *testing.T, o *memberOutage) {
			o.joinSender(fabric.Reliable)
			o.disconnect(time.Hour)
			mustSendMsg(t, t.Context(), o.sender, &fabric.Message{To: "away", Mode: mode})
			o.broadcast(1, 0)

			o.wantUnacknowledged(2)
			o.want(nil, idRange(1, 2))
		})
	}
}

func (o *memberOutage) wantUnacknowledged(count int) {
	o.t.Helper()
	err := o.sender.Leave(o.t.Context())
	if lost, ok := errors.AsType[*fabric.DrainError](err); !ok || lost.Unacknowledged != count {
		o.t.Errorf("Leave returned %v, want %d unacknowledged messages", err, count)
	}
}

func TestRunningSenderReportsBroadcastsOnTheLinkToACrashedMember(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "Reliable", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Reliable)
		o.broadcastBeforeTheViewChanges(time.Hour)

		if err := o.sender.Flush(within(t, time.Minute)); !errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Errorf("Flush returned %v, want ErrUnknownOutcome", err)
		}
		o.want(idRange(1, 1), idRange(2, 3))
	})
}

func TestAckedBroadcastFailsForACrashedMemberDuringADrain(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "large", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Acked)
		o.disconnect(time.Hour)
		sent := natstest.Go(func() error { return o.sender.Broadcast(within(t, time.Minute), make([]byte, 300<<10)) })
		time.Sleep(10 * time.Millisecond)

		natstest.Check(t, o.sender.Drain(within(t, time.Minute)))
		if u, ok := errors.AsType[fabric.Undeliverable](<-sent); !ok || u.To != "away" {
			t.Errorf("Broadcast returned %v, want an Undeliverable for away", u)
		}
	})
}

func TestLeavingSenderHardlyWaitsForADrainingMember(t *testing.T) {
	natstest.Medium(t)
	runMemberOutage(t, "Standard", func(t *testing.T, o *memberOutage) {
		o.joinSender(fabric.Standard)
		draining, _ := o.join("draining")
		new(idList).collect(t, draining, 4*time.Second)
		time.Sleep(time.Second)
		natstest.Check(t, o.witness.SendMsg(t.Context(), &fabric.Message{To: "draining", Mode: fabric.Acked}))
		drained := natstest.Go(func() error { return draining.Drain(t.Context()) })
		time.Sleep(500 * time.Millisecond)

		o.broadcast(1, 0)
		began := time.Now()
		leave(t, o.sender)

		if took := time.Since(began); took > time.Second {
			t.Errorf("Leave took %v, want at most 1 s", took)
		}
		natstest.Check(t, <-drained)
	})
}
