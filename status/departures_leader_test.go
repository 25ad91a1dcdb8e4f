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
