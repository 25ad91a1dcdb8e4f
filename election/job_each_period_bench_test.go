package election_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// BenchmarkMakeUpPeriods resets a job of every minute by b.N minutes, and waits until its one host
// has made up those periods. The job does nothing. A week has 10,080 periods:
//
//	go test ./election -run '^$' -bench MakeUpPeriods -benchtime 10080x
func BenchmarkMakeUpPeriods(b *testing.B) {
	url := natstest.Start(b).URL()
	node := natstest.Must(fabric.Join(b.Context(), fabric.Config{Cluster: "c", URL: url, Guest: true, Lease: election.JobLease}))(b)
	defer node.Leave(b.Context())
	e := natstest.Must(election.New(node, election.Config{Name: "digest"}))(b)
	bucket := natstest.Must(natstest.JetStream(b, natstest.Dial(b, url)).Stream(b.Context(), "KV_fab_c_production"))(b)
	writes := func() uint64 { return natstest.Must(bucket.Info(b.Context()))(b).State.LastSeq }

	// The job is paused until the reset is stored.
	finished := make(chan time.Time)
	ctx, cancel := context.WithCancel(b.Context())
	var host sync.WaitGroup
	defer host.Wait()
	defer cancel()
	host.Go(func() {
		_ = e.EachPeriod(ctx, election.Every(time.Minute), func(_ context.Context, _ *election.Term, _, to time.Time) error {
			select {
			case finished <- to:
			case <-ctx.Done():
			}
			return nil
		})
	})
	natstest.Eventually(b, "the pause", func() bool {
		_, err := e.PauseJob(ctx, 0, "")
		return err == nil
	})
	end := time.Now().Truncate(time.Minute)
	natstest.Check(b, e.ResetJob(ctx, end.Add(-time.Duration(b.N)*time.Minute)))

	before := writes()
	b.ResetTimer()
	natstest.Check(b, e.ResumeJob(ctx))
	for to := range finished {
		if to.Equal(end) {
			break
		}
	}
	b.StopTimer()

	b.ReportMetric(float64(writes()-before)/float64(b.N), "writes/op")
}
