package election_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/values"
)

// A jobCaller has what the calls of a job need.
type jobCaller struct {
	node   *fabric.Node
	js     jetstream.JetStream
	term   *election.Term
	fenced *election.StreamPublisher
}

// The host of the server that leads all streams is lost. The job's host uses another server, so
// none of its connections breaks, and its call gets no reply until there are new leaders.
func TestJobIsResumedAfterItsCallTimesOut(t *testing.T) {
	natstest.Medium(t)
	durable := &fabric.Message{To: "b", Mode: fabric.Durable}
	for name, call := range map[string]func(context.Context, jobCaller) error{
		"Put": func(ctx context.Context, j jobCaller) error { return j.term.Put(ctx, "cursor", nil) },
		"Get": func(ctx context.Context, j jobCaller) error {
			_, err := j.term.Get(ctx, "cursor")
			return err
		},
		"a fenced Publish": func(ctx context.Context, j jobCaller) error {
			_, err := j.fenced.Publish(ctx, "invoices.new", nil)
			return err
		},
		"a plain Publish": func(_ context.Context, j jobCaller) error {
			_, err := j.js.Publish(context.Background(), "invoices.new", nil) // with the default timeout
			return err
		},
		"a durable message": func(ctx context.Context, j jobCaller) error { return j.node.SendMsg(ctx, durable) },
		"a shared value": func(ctx context.Context, j jobCaller) error {
			set, err := values.New(j.node, values.Config{Name: "flags"})
			if err == nil {
				_, err = set.Put(ctx, "cursor", nil)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				node := joinCluster(t, c, "a", 1)
				js := natstest.Must(node.JetStream(t.Context()))(t)
				t.Cleanup(js.Conn().Close)
				natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "INVOICES", Subjects: []string{"invoices.*"}, Replicas: 3})
				natstest.Check(t, node.SendMsg(t.Context(), durable)) // this creates the mail stream
				c.MoveLeaders(0)

				run, err := electionWithGrace(t, node, 0).Once(t.Context(), time.Hour, func(ctx context.Context, term *election.Term) error {
					fenced, err := election.FenceStream(ctx, js, term, "INVOICES", "invoices.fence")
					if err != nil {
						return err
					}

					timeout := time.Minute
					if c.IsUp(0) {
						c.PowerOff(0)
						timeout = 2 * time.Second // less than an election takes
					}
					return call(within(t, timeout), jobCaller{node: node, js: js, term: term, fenced: fenced})
				})

				if err != nil || run.Attempt != 2 {
					t.Errorf("Once = %+v, %v, want a run that has succeeded in its second attempt", run, err)
				}
			})
		})
	}
}

// The server is slow for a while, but no connection breaks. Each job always fails.
func TestWhichTimeoutsRepeatAJob(t *testing.T) {
	natstest.Medium(t)
	errDatabase := fmt.Errorf("query: %w", context.DeadlineExceeded)
	type slowPut func(timeout time.Duration) error

	for name, tt := range map[string]struct {
		job   func(slowPut) error
		calls int
	}{
		"its call gets no reply":          {func(put slowPut) error { return put(time.Second) }, election.MaxAttempts},
		"its time limit ends in its call": {func(put slowPut) error { return put(100 * time.Millisecond) }, 1},
		"another system times out":        {func(slowPut) error { return errDatabase }, 1},
		"it fails later, for its own reason": {func(put slowPut) error {
			_ = put(time.Second)
			return errDiskFull
		}, 1},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			node, link := joinLink(t, s, "a", guest)
			putOf := func(term *election.Term) slowPut {
				return func(timeout time.Duration) error {
					link.Delay(2 * time.Second)
					defer link.Delay(0)
					return term.Put(within(t, timeout), "cursor", nil)
				}
			}
			earlier := campaign(t, elect(t, node, election.Config{Name: "other"}))
			_ = putOf(earlier)(time.Second) // a timeout before the run does not count
			time.Sleep(10 * time.Second)
			resign(t, earlier)

			calls := 0
			var last error
			_, err := electionWithGrace(t, node, 0).Once(t.Context(), time.Hour, func(_ context.Context, term *election.Term) error {
				calls++
				last = tt.job(putOf(term))
				return last
			})

			if last == nil || !errors.Is(err, last) {
				t.Errorf("Once = %v, want the job's error, %v", err, last)
			}
			if calls != tt.calls {
				t.Errorf("the job was called %d times, want %d", calls, tt.calls)
			}
		})
	}
}
