//go:build unix

package tests

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// releaseBeforePauses returns the last release that knows nothing of pauses, retries and skipped times.
func releaseBeforePauses() *release {
	return releases[slices.IndexFunc(releases, func(r *release) bool { return r.level == electionrecord.PauseLevel-1 })]
}

// expectCommand runs program, checks its exit code and that it prints want, and returns all that it has printed.
func (c *cronHosts) expectCommand(program string, code int, want string, args ...string) string {
	c.t.Helper()
	cmd := c.command(program, "", args...)
	out, _ := cmd.CombinedOutput()
	if got := cmd.ProcessState.ExitCode(); got != code || !strings.Contains(string(out), want) {
		c.t.Errorf("%q exits with %d and prints %s; want %d and %q", args, got, out, code, want)
	}
	return string(out)
}

func TestPauseRefusesWhileAnEarlierReleaseFollows(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for _, old := range releases {
		if old.level >= electionrecord.PauseLevel {
			continue
		}
		t.Run(old.version, func(t *testing.T) {
			earlier, now := old.fabricNode(t), fabricNode(t)
			t.Parallel()
			c := cronHostsAt(t, natstest.Start(t).URL())
			line := []string{"-i", "old-host", "@every 1s", "nightly", "--", "echo", "ran"}
			host, printed := c.startCron(earlier, line...)
			printed(1)
			c.expectCommand(now, 1, "old-host on ", "job", "pause", "nightly")
			natstest.Check(t, c.clock.CheckPause(t.Context()))
			host.signal(syscall.SIGTERM)
			host.awaitExit(nodetest.WaitTimeout)
			c.expectCommand(now, 0, "paused nightly", "job", "pause", "nightly")
			if old != releaseBeforePauses() {
				return
			}

			// The host is rolled back during the pause. Its writes keep the pause, and its job delete removes it.
			host, printed = c.startCron(earlier, line...)
			printed(1)
			c.expectCommand(now, 0, "job_pause_ignored", "status", "-o", "json")
			host.signal(syscall.SIGTERM)
			host.awaitExit(nodetest.WaitTimeout)
			c.expectCommand(earlier, 0, "deleted", "job", "delete", "nightly", "--yes")
			natstest.Check(t, c.clock.CheckPause(t.Context()))
		})
	}
}

// An earlier release takes a run that waits for its retry for a failed one, and does not repeat it.
func TestRetryBesideAnEarlierRelease(t *testing.T) {
	natstest.Slow(t)
	earlier, now := releaseBeforePauses().fabricNode(t), fabricNode(t)
	t.Parallel()
	c := cronHostsAt(t, natstest.Start(t).URL())
	job := []string{"nightly", "--once", "1h", "--", "sh", "-c", "echo ran >>runs-0; ! mkdir failed"}
	host := spawn(t, "new-host", c.command(now, "", append([]string{"lead", "--attempts", "2", "--backoff", "5s"}, job...)...), func([]byte) {})
	c.await(func(j election.Job) bool { return len(j.Runs) > 0 && !j.Runs[0].RetryAt.IsZero() })
	c.expectCommand(earlier, 0, "already ran", append([]string{"lead"}, job...)...)
	if how := host.awaitExit(nodetest.WaitTimeout); !how.Success() || len(c.lines("runs")) != 2 {
		t.Errorf("the new host ends with %v after %d runs, want success after two", how, len(c.lines("runs")))
	}
	c.expectCommand(earlier, 0, "nightly failed", "history", "nightly")
}

// An earlier release that takes over does not make up the times that were skipped.
func TestSkippedTimeBesideAnEarlierRelease(t *testing.T) {
	natstest.Slow(t)
	earlier, now := releaseBeforePauses().fabricNode(t), fabricNode(t)
	t.Parallel()
	c := cronHostsAt(t, natstest.Start(t).URL())
	line := []string{"@every 3s", "nightly", "--", "sh", "-c", "echo ran; [ -e slept ] || { touch slept; sleep 3; }"}
	host, _ := c.startCron(now, append([]string{"--overlap", "skip"}, line...)...)
	var overlapped election.Run
	c.await(func(j election.Job) bool {
		if len(j.Runs) > 0 {
			overlapped = j.Runs[0]
		}
		return !overlapped.Skipped.IsZero()
	})
	host.signal(syscall.SIGTERM)
	host.awaitExit(nodetest.WaitTimeout)
	_, printed := c.startCron(earlier, line...)
	printed(1)
	if runs := must(c.clock.Runs(t.Context())); !runs[1].Due.After(overlapped.Ended) {
		t.Errorf("the runs are %+v, want none for a time during the first", runs)
	}
	if out := c.expectCommand(earlier, 0, "succeeded", "history", "nightly"); strings.Contains(out, "crashed") {
		t.Errorf("the earlier release takes the skipped time for a crash:\n%s", out)
	}
}
