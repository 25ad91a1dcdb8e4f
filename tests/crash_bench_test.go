//go:build unix

package tests

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// BenchmarkAfterCrash measures how long the next process takes to join after members were killed, and how long the
// others take to have the coordinator's share. It takes about 10 minutes, because two rows wait until the server has
// forgotten the session.
//
//	go test ./tests -run '^$' -bench AfterCrash -benchtime 3x -timeout 20m
func BenchmarkAfterCrash(b *testing.B) {
	const forgotten = 65 * time.Second
	for _, row := range []struct {
		name          string
		first, killed int // how many join first, and how many of the oldest are killed
		again         bool
		pause         time.Duration
		next          int // its PID
	}{
		{name: "coordinator", first: 3, killed: 1, next: 9},
		{name: "next-one-too", first: 3, killed: 1, again: true, next: 9},
		{name: "with-first-in-line", first: 3, killed: 2, next: 9},
		{name: "only-member", first: 1, killed: 1, next: 9},
		{name: "only-member-later", first: 1, killed: 1, pause: forgotten, next: 9},
		{name: "same-pid", first: 1, killed: 1},
		{name: "same-pid-later", first: 1, killed: 1, pause: forgotten},
	} {
		b.Run(row.name, func(b *testing.B) {
			measureOnNewServers(b, func(url string) time.Duration {
				member := func(i int) *roleProcess {
					a := startRole(b, roleConfig{Role: "member", URL: url, PID: nodetest.NumberedPID(i)})
					a.await("seen", atLeast(1))
					return a
				}
				var all []*roleProcess
				for i := range row.first {
					all = append(all, member(i))
					defer all[i].kill()
				}
				for _, a := range all[:row.killed] {
					a.kill()
				}
				if row.again {
					member(8).kill()
				}
				<-time.After(row.pause)
				return timeJoin(b, url, nodetest.NumberedPID(row.next))
			})
		})
	}
	b.Run("same-pid-elsewhere", func(b *testing.B) { // the process does not end, so nothing proves its end
		measureOnNewServers(b, func(url string) time.Duration {
			nc := natstest.Must(nats.Connect(url))(b)
			natstest.Must(fabric.Join(b.Context(), fabric.Config{Cluster: "t", PID: nodetest.NumberedPID(0), Conn: nc}))(b)
			nc.Close()
			return timeJoin(b, url, nodetest.NumberedPID(0))
		})
	})
	b.Run("shares", func(b *testing.B) {
		measureOnNewServers(b, func(url string) time.Duration { return timeShares(b, url) })
	})
}

// timeJoin returns how long Join takes.
func timeJoin(b *testing.B, url string, pid fabric.PID) time.Duration {
	began := time.Now()
	n := natstest.Must(fabric.Join(natstest.Within(b, nodetest.WaitTimeout), fabric.Config{Cluster: "t", PID: pid, URL: url}))(b)
	defer nodetest.Leave(b, n)
	return time.Since(began)
}

// timeShares kills the coordinator of a fabric and its group. It returns how long the two other members take to have their
// new shares. They send nothing, and have no system connection.
func timeShares(b *testing.B, url string) time.Duration {
	victim := startVictim(b, url, "crash", string(nodetest.NumberedPID(2)))
	tr := newBenchGroup(b, *benchGroupLease, url, "crash", 2).joinAll(nil, 0, 1)
	defer tr.leaveAll()
	tr.await(3, 2)
	<-time.After(time.Second + rand.N(time.Second))
	began := time.Now()
	victim.kill()
	tr.await(2, 2)
	return time.Since(began)
}

// measureOnNewServers calls f with a new server in each iteration, and reports the median and the maximum
// of its results.
func measureOnNewServers(b *testing.B, f func(url string) time.Duration) {
	var all []time.Duration
	for b.Loop() {
		s := natstest.Start(b)
		all = append(all, f(s.URL()))
		s.Stop()
	}
	slices.Sort(all)
	b.ReportMetric(float64(all[len(all)/2].Microseconds())/1000, "ms-median")
	b.ReportMetric(float64(all[len(all)-1].Microseconds())/1000, "ms-most")
	b.ReportMetric(0, "ns/op")
}
