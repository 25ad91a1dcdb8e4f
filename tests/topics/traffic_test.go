package topics

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestReportTraffic measures the reports that each member gets, for docs/reference/benchmarks.md.
func TestReportTraffic(t *testing.T) {
	natstest.Slow(t)
	const (
		members            = 100
		topicsPerMember    = 100
		publishesPerSecond = 10 // of each member
		seconds            = topicsPerMember / publishesPerSecond
	)
	topic := func(member, i int) string { return fmt.Sprint("user.", member, ".", i) }

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var all []*member
		for i := range members {
			m := joinServer(t, s, fabric.PID(fmt.Sprint("m", i)), func(c *fabric.Config) { c.Lease = time.Minute })
			for j := range topicsPerMember {
				natstest.Must(m.JoinTopic(t.Context(), topic(i, j)))(t)
			}
			all = append(all, m)
		}
		// This client has the same subscription to the reports as each member.
		var reports, bytes atomic.Int64
		natstest.Subscribe(t, s.Connect(), subjects.TopicReportsAll(), func(m *nats.Msg) {
			reports.Add(1)
			bytes.Add(int64(len(m.Subject) + len(m.Data)))
		})
		time.Sleep(time.Second)

		// Each topic gets one message, so no two messages share a run.
		for step := range topicsPerMember {
			for i, m := range all {
				m.publish(topic((i+1+step%(members-1))%members, step))
			}
			time.Sleep(time.Second / publishesPerSecond)
		}
		time.Sleep(time.Second / 2) // for the last reports

		t.Logf("each member has got %d reports with %d bytes, for %d s of publishing", reports.Load(), bytes.Load(), seconds)
		// A member reports its first publish at once, and the others once a second.
		if got, want := reports.Load(), int64(members*(1+seconds)); got != want {
			t.Errorf("got %d reports, want %d", got, want)
		}
		time.Sleep(2 * time.Second)
		for _, m := range all {
			if got := m.Stats().Received; got != topicsPerMember {
				t.Errorf("%s has received %d messages, want %d", m.PID(), got, topicsPerMember)
			}
			m.expectMissed()
		}
	})
}
