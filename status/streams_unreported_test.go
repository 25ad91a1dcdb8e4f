package status_test

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/consumerecord"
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
		natstest.Must(balance.Join(t.Context(), web, balance.Config{
			Group: "bills", Partitions: consumerecord.DefaultPartitions, Mode: balance.StrictIndex, OnChange: func(balance.Share) {},
		}))(t)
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
