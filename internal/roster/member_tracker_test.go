package roster_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// The last member leaves, and the next one comes when the server has forgotten the first one's PID. Even so,
// the first one has left, and did not fail.
func TestMemberWhoseClaimExpiredCountsAsLeft(t *testing.T) {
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
