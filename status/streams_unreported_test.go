package status_test

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// The member "web" holds partitions of a consumer group, but does not consume.
func TestPartitionsThatNobodyReportsOn(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("a", consume.Config{}, succeed)
		web := o.members["web"]
		o.holdPartitions("web")
		wantProblem := func(wait time.Duration, text string) {
			t.Helper()
			if _, got := o.after(wait, status.CodeConsumerUnreported); got[0].PID != "web" || !strings.Contains(got[0].Text, text) {
				t.Errorf("the problem is %+v, want %q of web", got[0], text)
			}
		}
		reportOn := func(partitions int) {
			report(t, s.Connect(), consumerecord.Report{PID: "web", Inc: web.Incarnation(), Group: "bills", Stream: "ORDERS", Partitions: partitions})
		}

		o.after(10 * time.Second) // a new member has some time
		wantProblem(time.Minute, "32 of 64")
		reportOn(30)
		wantProblem(0, "has 2 of 64")

		o.leave("a")
		reportOn(64)
		o.after(time.Minute)
		wantProblem(16*time.Minute, "64 of 64")

		// In the end, all reports expire.
		bucket := natstest.Must(o.js.KeyValue(t.Context(), "fab_shop_production"))(t)
		for _, pid := range []string{"a", "web"} {
			natstest.Check(t, bucket.Delete(t.Context(), consumerecord.ReportKey(pid, "bills")))
		}
		wantProblem(0, "64 of 64")
	})
}

// A late write brings back the membership of a consumer that has left, while its node stays. That
// can happen to a member of release 0.21.0, whose writes do not expect the record's revision.
func TestPartitionsOfAConsumerThatHasLeft(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("b", consume.Config{}, succeed)
		stop := o.consume("a", consume.Config{}, succeed)
		bucket := natstest.Must(o.js.Stream(t.Context(), "KV_fab_shop_production"))(t)
		late := natstest.Must(bucket.GetLastMsgForSubject(t.Context(), "$KV.fab_shop_production.g.bills.a"))(t)
		stop()

		natstest.Must(o.js.Publish(t.Context(), late.Subject, late.Data))(t)

		if _, got := o.after(40*time.Second, status.CodeConsumerUnreported); got[0].PID != "a" {
			t.Errorf("the problem is %+v, want one of a", got[0])
		}
	})
}

// In a deploy, a member's last report precedes the view without it.
func TestLeavingConsumerIsNoProblem(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("a", consume.Config{}, succeed)
		time.Sleep(time.Minute)
		report(t, s.Connect(), consumerecord.Report{
			PID: "a", Inc: o.members["a"].Incarnation(), Group: "bills", Stream: "ORDERS",
			Partitions: consumerecord.DefaultPartitions, Leaving: true,
		})
		o.after(time.Second)
	})
}
