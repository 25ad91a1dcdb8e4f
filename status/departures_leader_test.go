package status_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// The leader of a service and of a plain election ends without resigning. Later processes with its
// PID do not campaign, so nothing that they do may change the problems of these elections.
func TestTermIsJudgedByItsOwnProcess(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		end  func(*testFabric)
		want []string
	}{
		"a crash": {
			func(c *testFabric) { c.kill("a") },
			[]string{"billing has had no leader since a failed", "plain has had no leader since a failed"},
		},
		"an orderly end": {
			func(c *testFabric) { c.leave("a") },
			[]string{"billing is a service, and has had no leader since the last one stopped"},
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newTestFabric(t, s, "other", "a")
			natstest.Must(serviceOf(t, c.members["a"]).Campaign(t.Context()))(t)
			lead(t, c.members["a"], "plain")
			check := func(when string, wait time.Duration) {
				t.Helper()
				time.Sleep(wait)
				var got []string
				for _, p := range c.read(c.connectionOnlyConfig()).Problems {
					if p.Code == status.CodeNoLeader {
						got = append(got, p.Text)
					}
				}
				if !slices.Equal(got, tt.want) {
					t.Errorf("%s: the problems are %q, want %q", when, got, tt.want)
				}
			}

			tt.end(c)
			check("after the leader", 3*fabric.DefaultLease)
			c.join("a")
			check("while a later process runs", time.Second)
			c.leave("a")
			check("after it has left", time.Second)
			c.join("a")
			c.kill("a")
			check("after a third has crashed", 3*fabric.DefaultLease)
		})
	}
}

// A later process with the PID of a crashed host leads the job's election, but begins no attempt.
func TestRunIsJudgedByItsOwnProcess(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "other", "a")
		job := natstest.Must(election.New(c.members["a"], election.Config{Name: "backup"}))(t)
		began := make(chan struct{})
		go job.Once(t.Context(), time.Hour, func(ctx context.Context, _ *election.Term) error {
			close(began)
			<-ctx.Done()
			return ctx.Err()
		})
		<-began
		if got := c.read(c.connectionOnlyConfig()).Jobs[0].Result; got != status.Running {
			t.Fatalf("during the run, the result is %q, want %q", got, status.Running)
		}

		c.kill("a")
		lead(t, c.join("a"), "backup")
		if got := c.read(c.connectionOnlyConfig()).Jobs[0].Result; got != status.Crashed {
			t.Errorf("after the restart, the result is %q, want %q", got, status.Crashed)
		}
	})
}

// Until its lease ends, a leader whose crash was detected early still has the claim.
func TestEarlyDetectedLeaderHasOneAnswer(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s)
		c.start("standby", noRole)
		c.start("leader", candidateOf("billing"))
		candidateOf("billing")(t, c.members["standby"])
		killed := time.Now()
		c.kill("leader")
		c.members["standby"].Request(t.Context(), "leader", nil) // it finds no responder, which reveals the failure
		time.Sleep(3 * time.Second)

		now := c.read(c.connectionOnlyConfig())
		const want = `^leader failed.* > billing has no leader: leader failed, and its lease ends in \d+s$`
		if got := formatProblems(now); !matches(want, got) {
			t.Errorf("the problems are %q, want %q", got, want)
		}
		for when, f := range map[string]*status.Fabric{"now": now, "in the past view": c.at(now.Time)} {
			if e := f.Elections[0]; e.PID != "" || e.Lost != "leader" {
				t.Errorf("%s, the election is %s, want it lost by leader", when, text(t, e))
			}
		}
		if got := c.formatEvents(killed); !matches("billing has no leader: leader failed$", got) {
			t.Errorf("the history is %q, want billing without a leader", got)
		}

		time.Sleep(time.Until(now.Elections[0].LeaseEnds) + time.Second)
		if e := c.read(c.connectionOnlyConfig()).Elections[0]; e.PID != "standby" || !e.LeaseEnds.IsZero() {
			t.Errorf("after the lease, the election is %s, want standby as its leader", text(t, e))
		}
	})
}
