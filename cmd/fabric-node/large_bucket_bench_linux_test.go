package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var largeBucketJobs = flag.Int("bucket.jobs", 20_000, "how many jobs BenchmarkLargeBucket stores, each of which has five keys")

// BenchmarkLargeBucket monitors a fabric in which three processes follow many daily jobs. One job
// is real, and has run often enough to fill its record. The records of the others are copies.
//
//	go test ./cmd/fabric-node -run '^$' -bench LargeBucket -benchtime 3x -aging.program /path/to/fabric-node
func BenchmarkLargeBucket(b *testing.B) {
	b.Setenv("HOME", b.TempDir())
	b.Setenv("XDG_STATE_HOME", b.TempDir())
	url := natstest.Start(b).URL()
	f := newAgingFabric(b, fabric.Config{Cluster: "shop", URL: url}, natstest.Dial(b, url))
	var schedule prefilledDaily
	for range 3 {
		job := must(election.New(f.join(fabric.Config{URL: url}), election.Config{Name: "tenant"}))
		go job.Each(b.Context(), &schedule, func(context.Context, *election.Term, time.Time) error {
			schedule.runs.Add(1)
			return nil
		})
	}
	natstest.Eventually(b, "the job's runs", func() bool { return schedule.runs.Load() >= storedRunsOfJob })
	time.Sleep(3 * time.Second) // until the last run is stored, and that all three follow the job
	f.copyName("tenant", *largeBucketJobs)
	keys := len(natstest.Must(f.bucket.Keys(b.Context(), ">"))(b))

	b.Run("status", func(b *testing.B) {
		for b.Loop() {
			natstest.Check(b, f.run(b.Context(), "status --timeout 1m -s "+url, "crawl"))
		}
		b.ReportMetric(float64(keys), "keys")
	})
	b.Run("scrape", func(b *testing.B) { benchmarkWeb(b, "shop", url) })
	b.Run("dashboard", func(b *testing.B) { benchmarkDashboard(b, url) })
}

// storedRunsOfJob is how many runs the record of a job keeps.
const storedRunsOfJob = 10

// prefilledDaily is a daily schedule whose first storedRunsOfJob runs follow each other at once.
type prefilledDaily struct{ runs atomic.Int64 }

func (*prefilledDaily) String() string { return "0 3 * * *" }

func (s *prefilledDaily) Next(after time.Time) time.Time {
	if s.runs.Load() < storedRunsOfJob {
		return after.Add(50 * time.Millisecond)
	}
	return after.Add(24 * time.Hour)
}

// benchmarkDashboard measures how long a browser waits for the first snapshot of a new web
// process, and how busy that process is while the page stays open.
func benchmarkDashboard(b *testing.B, server string) {
	addr, pid := startMeasuredWeb(b, "shop", server)
	began := time.Now()
	var resp *http.Response
	natstest.Eventually(b, "the dashboard", func() bool {
		req := must(http.NewRequestWithContext(natstest.Within(b, time.Minute), http.MethodGet, "http://"+addr+"/events?patches", nil))
		resp, _ = http.DefaultClient.Do(req)
		return resp != nil && resp.StatusCode == http.StatusOK
	})
	defer resp.Body.Close()
	events := bufio.NewReader(resp.Body)
	for line := ""; line != "event: fabric\n"; {
		line = natstest.Must(events.ReadString('\n'))(b)
	}
	natstest.Must(events.ReadString('\n'))(b) // the event's data
	firstSnapshot := time.Since(began)
	go io.Copy(io.Discard, events)

	before := processorTime(b, pid)
	for b.Loop() {
		time.Sleep(5 * time.Second)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(firstSnapshot.Seconds(), "first-snapshot-s")
	b.ReportMetric(100*(processorTime(b, pid)-before).Seconds()/b.Elapsed().Seconds(), "%core")
	reportPeakMemory(b, pid)
}

// processorTime returns the user and system time of a process.
func processorTime(b *testing.B, pid int) time.Duration {
	const tick = 10 * time.Millisecond
	stat := string(natstest.Must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)))(b))
	fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
	var user, system int64
	natstest.Must(fmt.Sscan(fields[11]+" "+fields[12], &user, &system))(b)
	return time.Duration(user+system) * tick
}
