package election_test

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// atMinute is a schedule: every five minutes, with this offset in minutes.
type atMinute int

func (m atMinute) Next(t time.Time) time.Time {
	offset := time.Duration(m) * time.Minute
	return every(5 * time.Minute).Next(t.Add(-offset)).Add(offset)
}

// Hosts follow one job with different schedules. The schedule of the host that started last applies while that host is there.
func TestOneScheduleApplies(t *testing.T) {
	natstest.Gate(t)
	type host struct {
		schedule atMinute
		from, to time.Duration // in seconds after midnight
	}
	for name, tt := range map[string]struct {
		hosts []host
		want  []time.Duration // the due times, in minutes
	}{
		"a host missed the deployment":    {[]host{{1, 0, 900}, {3, 30, 900}}, []time.Duration{3, 8, 13}},
		"a rolling change":                {[]host{{1, 0, 100}, {1, 5, 400}, {3, 101, 900}, {3, 401, 900}}, []time.Duration{1, 3, 8, 13}},
		"the odd host is stopped":         {[]host{{1, 0, 900}, {3, 30, 200}}, []time.Duration{3, 6, 11}},
		"it stops before anybody notices": {[]host{{1, 0, 400}, {3, 30, 40}}, []time.Duration{1, 6}},
		"it stops just before its run":    {[]host{{1, 0, 900}, {3, 30, 400}}, []time.Duration{3, 8, 11}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			midnight := time.Now()
			dues := make(chan time.Duration, 100) // more than the test can fill
			var ended []<-chan error
			for i, h := range tt.hosts {
				e := jobOf(t, s, string(rune('a'+i)), election.Config{})
				ctx := within(t, h.to*time.Second)
				ended = append(ended, natstest.Go(func() error {
					time.Sleep(h.from * time.Second)
					return e.Each(ctx, h.schedule, func(_ context.Context, _ *election.Term, due time.Time) error {
						dues <- due.Sub(midnight).Round(time.Minute) / time.Minute
						return nil
					})
				}))
			}
			for _, host := range ended {
				<-host
			}
			close(dues)
			var got []time.Duration
			for due := range dues {
				got = append(got, due)
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("the job ran for the minutes %d, want %d", got, tt.want)
			}
		})
	}
}

// The host that started last is disconnected for longer than its lease, so the other host's schedule applies meanwhile.
func TestLastStartedHostDecidesAgainAfterAnOutage(t *testing.T) {
	natstest.Gate(t)
	for name, tt := range map[string]struct {
		from, to time.Duration // the outage, in seconds after midnight
		server   bool          // the server is down, instead of the host's network
		guests   bool          // nobody ends the session of a guest, so it resumes its incarnation
		want     []time.Duration
	}{
		"between two runs":               {200, 260, false, false, []time.Duration{3, 8, 13}},
		"the server is down":             {200, 260, true, false, []time.Duration{3, 8, 13}},
		"between two runs of guests":     {200, 260, false, true, []time.Duration{3, 8, 13}},
		"the server of guests is down":   {200, 260, true, true, []time.Duration{3, 8, 13}},
		"at a time of the old schedule":  {200, 400, false, false, []time.Duration{3, 6, 8, 13}},
		"at a time of its own schedule":  {400, 520, false, false, []time.Duration{3, 8, 13}},
		"the server is down at its time": {400, 520, true, false, []time.Duration{3, 8, 13}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			midnight, ctx := time.Now(), within(t, 15*time.Minute)
			var got []time.Duration // one job runs at a time
			follow := func(node *fabric.Node, schedule atMinute) <-chan error {
				e := elect(t, node, election.Config{Name: "job"})
				return natstest.Go(func() error {
					return e.Each(ctx, schedule, func(_ context.Context, _ *election.Term, due time.Time) error {
						got = append(got, due.Sub(midnight).Round(time.Minute)/time.Minute)
						return nil
					})
				})
			}
			lease := func(c *fabric.Config) { c.Lease, c.Guest = 15*time.Second, tt.guests }
			older := follow(join(t, s, "older", lease), 1)
			time.Sleep(30 * time.Second)
			node, link := joinLink(t, s, "newer", lease)
			newer := follow(node, 3)
			begin, end := link.Cut, link.Heal
			if tt.server {
				begin, end = s.Stop, s.Start
			}
			time.Sleep(time.Until(midnight.Add(tt.from * time.Second)))
			begin()
			time.Sleep((tt.to - tt.from) * time.Second)
			end()
			<-older
			<-newer
			if !slices.Equal(got, tt.want) {
				t.Errorf("the job ran for the minutes %d, want %d", got, tt.want)
			}
		})
	}
}

// The write that says that a process follows the schedule reaches the server after Each has ended.
func TestLateFollowerRecordIsFenced(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		diverted := natstest.Must(nc.SubscribeSync("$XV.>"))(t)
		natstest.Flush(t, nc)
		var first sync.Once
		tap := s.Link().Tap(func(written []byte) {
			if i := bytes.Index(written, []byte("$KV.fab_c_production.n.a.job.x ")); i >= 0 {
				first.Do(func() { copy(written[i:], "$XV") })
			}
		})
		node := join(t, s, "a", func(c *fabric.Config) {
			c.NATS = append(natstest.FastOptions(), nats.InProcessServer(tap))
		})
		e := electionWithGrace(t, node, 0)
		e.Each(within(t, 4*time.Second), every(time.Hour), nil) // it ends before the first retry

		late := natstest.Must(diverted.NextMsg(time.Second))(t)
		late.Subject = strings.Replace(late.Subject, "$XV", "$KV", 1)
		natstest.Must(nc.RequestMsg(late, time.Second))(t)
		if err := e.CheckDelete(t.Context()); err != nil {
			t.Errorf("CheckDelete = %v, want nil, because no process follows the schedule", err)
		}
	})
}

// The calls of Each on one node share a record, which the later call has written last.
func TestNodeFollowsWhileAnyOfItsCallsDoes(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e := jobOf(t, s, "a", election.Config{})
		ctx := within(t, 10*time.Second)
		earlier := natstest.Go(func() error { return e.Each(ctx, every(time.Hour), nil) })
		defer func() { <-earlier }()
		time.Sleep(time.Second)

		e.Each(within(t, time.Second), every(time.Hour), nil)
		time.Sleep(time.Second)
		if err := e.CheckDelete(t.Context()); err == nil {
			t.Error("CheckDelete = nil, want an error, because the earlier call still follows the schedule")
		}
	})
}
