package roster_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/latest"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The last member leaves, and the next one comes when the server has forgotten the first one's PID. Even so,
// the first one has left, and did not fail.
func TestMemberWhoseClaimExpiredCountsAsLeft(t *testing.T) {
	natstest.Medium(t)
	for _, pause := range []time.Duration{time.Minute, 2 * time.Hour} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			h := newSignalBus()
			a := startNode(t, s, h, "a", false)
			st, _ := a.session.State()
			last := &roster.Member{PID: "a", Inc: st.Hold.Incarnation}
			natstest.Check(t, a.session.Leave(t.Context()))
			a.Close()
			time.Sleep(pause)
			b := startNode(t, s, h, "b", false)
			track := roster.TrackMembers(roster.TrackerConfig{Session: b.session, Foreign: func(err error) { t.Error(err) }, Logger: slog.New(slog.DiscardHandler)})
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			track(ctx, &roster.View{Members: []*roster.Member{last}}, func(c roster.Membership) {
				if len(c.Members) != 1 || c.Ended(last).Failed {
					t.Errorf("after %v: members %v, and a ended as %+v", pause, c.Members, c.Ended(last))
				}
				stop()
			})
		})
	}
}

// Ending a lease takes two round trips, so the tracker needs many seconds for those of a whole site.
func TestDepartureIsReportedWhileManyLeasesAreEnded(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const crashed, roundTrip = 20, 100 * time.Millisecond
		h := newSignalBus()
		a, b := startNode(t, s, h, "a", false), startNode(t, s, h, "b", false)
		for i := range crashed {
			startNode(t, s, h, fmt.Sprint("c", i), false).link.Cut()
		}

		var members latest.Value[[]*roster.Member]
		track := roster.TrackMembers(roster.TrackerConfig{Session: a.session, Foreign: func(err error) { t.Error(err) }, Logger: slog.New(slog.DiscardHandler)})
		ctx, stop := context.WithCancel(t.Context())
		done := natstest.Go(func() error {
			return track(ctx, &roster.View{}, func(c roster.Membership) { members.Store(c.Members) })
		})
		defer func() { stop(); <-done }()

		time.Sleep(ttl / 10)
		a.link.Delay(roundTrip)
		time.Sleep(ttl) // all their leases have expired

		natstest.Check(t, b.session.Leave(t.Context()))
		time.Sleep(time.Second)
		if got := members.Get(); slices.ContainsFunc(got, func(m *roster.Member) bool { return m.PID == "b" }) {
			t.Errorf("a second after it has left, b is one of %d members", len(got))
		}
		if got := len(members.Get()); got <= 2 {
			t.Errorf("%d members are left, want that leases are still being ended", got)
		}
		time.Sleep(ttl)
		if got := members.Get(); len(got) != 1 {
			t.Errorf("members = %v, want only a", got)
		}
	})
}
