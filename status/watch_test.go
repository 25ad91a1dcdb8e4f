package status_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A leader that is killed is replaced within its lease, and the watch shows it at once: it does not wait for
// the dead member's answer. The leader is killed at several moments between two renewals. All times are fake.
func TestWatchSeesTheNextLeader(t *testing.T) {
	natstest.Slow(t)
	for phase := range 5 {
		for _, killed := range []fabric.PID{"a", "b"} { // a is also the coordinator of the members
			t.Run(fmt.Sprint(killed, phase), func(t *testing.T) {
				natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
					c := newTestFabric(t, s, "a", "b", "c")
					defer c.kill(killed)
					lead(t, c.members[killed], "billing")
					led := natstest.Go(func() *election.Term { return lead(t, c.members["c"], "billing") })
					time.Sleep(10*time.Second + time.Duration(phase)*400*time.Millisecond)
					var began time.Time
					for f, err := range status.Watch(t.Context(), status.Config{Conn: s.Connect(), Cluster: "shop", Ask: 2 * time.Second}) {
						natstest.Check(t, err)
						if began.IsZero() {
							if f.Elections[0].PID != killed || f.Member("c").Vitals == nil {
								t.Fatalf("the first snapshot is %s", text(t, f))
							}
							began = time.Now()
							c.conns[killed].Close()
							continue
						}
						if f.Elections[0].PID == "c" {
							break
						}
					}
					took := time.Since(began)
					<-led
					// A challenger waits for 1.01 of a lease; the rest is for what it reads and writes.
					if most := fabric.DefaultLease*101/100 + 50*time.Millisecond; took > most {
						t.Errorf("the next leader is seen after %v, with a lease of %v", took, fabric.DefaultLease)
					}
				})
			})
		}
	}
}

// No feed tells a watch of the reports about streams. It shows a new one within 2 s all the same.
func TestWatchOfAStream(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		say := func(behind uint64) time.Time {
			report(t, c.conns["a"], consumerecord.Report{PID: "a", Group: "crawl", Behind: behind})
			return time.Now()
		}
		reported := say(1)
		for f, err := range status.Watch(t.Context(), status.Config{Node: c.members["a"]}) {
			if late := time.Since(reported); err != nil || late > 2100*time.Millisecond {
				t.Fatalf("after %v: %v", late, err)
			}
			if f.Streams[0].Behind == 4 {
				break
			}
			reported = say(f.Streams[0].Behind + 1)
		}
	})
}

func TestWatchOfAnIdleGroupYieldsOnce(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		time.Sleep(time.Second)

		snapshots := 0
		for _, err := range status.Watch(natstest.Within(t, time.Minute), c.connectionOnlyConfig()) {
			if err == nil {
				snapshots++
			}
		}
		if snapshots != 1 {
			t.Errorf("got %d snapshots in an idle minute, want 1", snapshots)
		}
	})
}

// The program may close its connection right after the loop: see conn.FlushUnsubscribes.
func TestWatchWaitsForItsUnsubscribes(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		newTestFabric(t, s, "a")
		link := s.Link()
		link.Delay(10 * time.Millisecond)
		watch := &natstest.UnsubscribeWatch{Server: link}
		nc := natstest.Must(nats.Connect("", nats.InProcessServer(watch)))(t)
		defer nc.Close()

		for _, err := range status.Watch(t.Context(), status.Config{Conn: nc, Cluster: "shop"}) {
			natstest.Check(t, err)
			break
		}

		if !watch.Confirmed() {
			t.Error("Watch has ended before the server confirmed its unsubscribes")
		}
	})
}
