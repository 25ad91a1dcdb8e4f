package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A worker fails message 1 and handles message 2, and message 3 waits for it.
func TestFailedMessagesAreKeptOrNamed(t *testing.T) {
	natstest.Long(t)
	const queue, interest = jetstream.WorkQueuePolicy, jetstream.InterestPolicy
	for _, tt := range []struct {
		name      string
		retention jetstream.RetentionPolicy
		worker    jetstream.ConsumerConfig
		other     string // the filter of an idle consumer
		want      []uint64
		warnings  []string
	}{
		{name: "work queue", retention: queue, want: []uint64{1, 3}},
		{name: "one filter", retention: queue, worker: jetstream.ConsumerConfig{FilterSubject: "S.a"}, other: "S.b", want: []uint64{1, 3}},
		{name: "two filters", retention: queue, worker: jetstream.ConsumerConfig{FilterSubjects: []string{"S.b.c", "S.*"}}, want: []uint64{1, 3}},
		{name: "interest", retention: interest, want: []uint64{3}, warnings: []string{"1 of the saved messages of stream S"}},
		{name: "interest in another subject", retention: interest, other: "S.b", want: []uint64{3}, warnings: []string{"stream S"}},
		{name: "awaited by another", retention: interest, other: "S.a", want: []uint64{1, 2, 3}},
		{name: "limits", want: []uint64{1, 2, 3}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				ctx := s.ctx()
				stream := s.create(jetstream.StreamConfig{Name: "S", Retention: tt.retention}, 0)
				tt.worker.Durable = "worker"
				tt.worker.MaxDeliver = 2
				worker := natstest.Must(stream.CreateConsumer(ctx, tt.worker))(t)
				if tt.other != "" {
					natstest.Must(stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "other", FilterSubject: tt.other}))(t)
				}
				s.publish("S.a", "failed", nil)
				for range tt.worker.MaxDeliver {
					natstest.Check(t, natstest.Must(worker.Next())(t).Nak())
					time.Sleep(time.Second)
				}
				s.publish("S.a", "handled", nil)
				natstest.Check(t, natstest.Must(worker.Next())(t).DoubleAck(ctx))
				s.publish("S.a", "waiting", nil)
				time.Sleep(time.Second)

				s.loseAndRestore(s.save(s.source("S")))
				s.wantWarnings(tt.warnings...)
				if got := string(natstest.Must(worker.Next())(t).Data()); got != "waiting" {
					t.Errorf("the worker gets the %s message, want the waiting one", got)
				}

				s.server.Restart() // a server also removes handled messages when it starts
				var got []uint64
				for _, m := range siteOn(t, s.server).messages("S", 0) {
					got = append(got, m.Seq)
				}
				if !slices.Equal(got, tt.want) {
					t.Errorf("the stream has the messages %v, want %v", got, tt.want)
				}
			})
		})
	}
}
