package status_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/consumerecord"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A scrape of the metrics is a Read through a node. There are too few records for a bulk read, so
// each one that is fetched again takes a request.
func TestRepeatedReadFetchesOnlyChanges(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		member, observer := join(t, s.Link(), "a"), join(t, s.Link(), "web", passive)
		nc := inside.Host(observer).Control

		const batch = 20 // more than are simply read
		var requests [2]uint64
		for round := range requests {
			for i := range batch {
				name := fmt.Sprint("name-", round, "-", i)
				followDaily(t, member, name)
				report(t, inside.Host(member).Control, consumerecord.Report{PID: "departed", Inc: 1, Group: name, Stream: "ORDERS"})
			}
			time.Sleep(3 * time.Second)
			f := natstest.Must(status.Read(t.Context(), status.Config{Node: observer}))(t)
			if got, want := len(f.Jobs), (round+1)*batch; got != want {
				t.Fatalf("Read found %d jobs, want %d", got, want)
			}

			before := nc.Stats().OutMsgs
			natstest.Must(status.Read(t.Context(), status.Config{Node: observer}))(t)
			requests[round] = nc.Stats().OutMsgs - before
		}
		const uncachedPerGroup = 3 // its audit, dismissal and reset
		if limit := requests[0] + uncachedPerGroup*batch; requests[1] > limit {
			t.Errorf("a repeated Read of %d names takes %d requests, want at most %d", 2*batch, requests[1], limit)
		}
	})
}

// followDaily follows the schedule of a job until the test ends.
func followDaily(t *testing.T, node *fabric.Node, name string) {
	job := electionOf(t, node, name)
	ended := natstest.Go(func() error {
		return job.Each(t.Context(), election.Every(24*time.Hour), func(context.Context, *election.Term, time.Time) error { return nil })
	})
	t.Cleanup(func() { <-ended })
}
