//go:build unix

package tests

import (
	"encoding/json"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
	"github.com/natsfabric/natsfabric/status"
)

// startCron starts the cron command of program on a host. The returned function waits until the job has
// printed n lines, and returns them.
func (c *cronHosts) startCron(program string, args ...string) (*childProcess, func(n int) []string) {
	var lines []string
	p := spawn(c.t, strings.Join(args, " "), c.command(program, "", append([]string{"cron"}, args...)...), func(line []byte) {
		lines = append(lines, string(line))
	})
	return p, func(n int) (got []string) {
		p.until("its runs", func() bool { got = slices.Clone(lines); return len(got) >= n })
		return got
	}
}

// await waits until ok accepts the job's record.
func (c *cronHosts) await(ok func(election.Job) bool) {
	c.t.Helper()
	natstest.Eventually(c.t, "the record of the job", func() bool { return ok(must(c.clock.Job(c.t.Context()))) })
}

// No host was up when the job was due, two hours ago. It is missed, unless --max-late allows that.
func TestCronMaxLate(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := cronHostsAt(t, natstest.Start(t).URL())
	for runs, tt := range []struct{ flag, want string }{{"-q", ""}, {"-q", "missed"}, {"--max-late=3h", "ok"}} {
		c.advanceTime(26 * time.Hour)
		p, _ := c.startCron(fabricNode(t), tt.flag, "@every 24h", "nightly", "--", "true")
		c.await(func(j election.Job) bool {
			return !j.Next.IsZero() && len(j.Runs) == runs && (runs == 0 || j.Runs[runs-1].Result() == tt.want)
		})
		p.signal(syscall.SIGTERM)
		p.awaitExit(nodetest.WaitTimeout)
	}
}

// A host crashes during a run. A host of the other release resumes the run, and then both follow the
// schedule.
func TestCronWithThePreviousRelease(t *testing.T) {
	natstest.Campaign(t)
	old, now := previousRelease.fabricNode(t), fabricNode(t)
	t.Parallel()
	for name, programs := range map[string][2]string{"old dies": {old, now}, "new dies": {now, old}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := cronHostsAt(t, natstest.Start(t).URL())
			line := []string{"--ttl", "3s", "@every 1s", "nightly", "--", "sh", "-c",
				`mkdir began 2>/dev/null && echo $FABRIC_CRON_DUE && exec sleep 60; echo $FABRIC_CRON_DUE | tee -a done-0`}
			first, begun := c.startCron(programs[0], line...)
			due := begun(1)[0]
			second, taken := c.startCron(programs[1], line...)
			if first.kill(); taken(1)[0] != due {
				t.Errorf("the next host runs for %s, want %s", taken(1)[0], due)
			}
			_, again := c.startCron(programs[0], line...)
			taken(2)
			second.signal(syscall.SIGTERM)
			second.awaitExit(nodetest.WaitTimeout)
			again(1)
			// TERM may have stopped the second host's last run after its output. The next host rightly repeats that run.
			done, own := c.lines("done"), taken(2)
			if i := slices.Index(done, own[len(own)-1]); i >= 0 {
				done = slices.Delete(done, i, i+1)
			}
			if len(slices.Compact(slices.Sorted(slices.Values(done)))) != len(done) {
				t.Errorf("the job was done for %v, want each time once", done)
			}
			var f status.Fabric
			if out, _ := c.output("job", "list", "-o", "json"); json.Unmarshal([]byte(out), &f) != nil || len(f.Jobs) != 1 || f.Jobs[0].Success.IsZero() || len(f.Problems) > 0 {
				t.Errorf("cron prints %s", out)
			}
		})
	}
}

// The command knows the time zones on a system that has none. It judges the zone before it looks for the program.
func TestCronBringsTimeZones(t *testing.T) {
	natstest.Slow(t)
	const hide = `for d in /usr/share/zoneinfo /usr/share/lib/zoneinfo /usr/lib/locale/TZ /etc/zoneinfo; do
		[ ! -d $d ] || mount -t tmpfs none $d || exit; done; exec "$@"`
	without := func(args ...string) *exec.Cmd {
		cmd := exec.Command("unshare", append([]string{"-rm", "sh", "-c", hide, "sh"}, args...)...)
		cmd.Env = append(testenv.HomeEnv(t.TempDir()), "PATH=/usr/bin:/bin", "GOROOT="+t.TempDir(), "FABRIC_SERVER=nats://127.0.0.1:1")
		return cmd
	}
	if out, err := without("true").CombinedOutput(); err != nil {
		t.Skipf("needs a namespace for mounts: %v: %s", err, out)
	}
	out, _ := without(fabricNode(t), "cron", "--timezone", "Europe/Berlin", "0 3 * * *", "nightly", "--", "no-such-program").CombinedOutput()
	if !strings.Contains(string(out), `"no-such-program" not found`) {
		t.Errorf("cron prints %s", out)
	}
}

// A run adds four records to the history: the start and the end of its process and of its term. A known
// host that only checks the job adds none.
func TestHistoryOfAJobIsSmall(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := cronHostsAt(t, natstest.Start(t).URL())
	for _, host := range []string{"a", "b", "b", "a", "b", "a"} {
		period := map[string]string{"a": "1ns", "b": "1h"}[host]
		if _, code := c.output("lead", "-i", host, "nightly", "--once", period, "--", "true"); code != 0 {
			t.Fatalf("host %s ends with %d", host, code)
		}
	}
	got, want := map[string]int{}, map[string]int{"c.p.a": 3 * 2, "c.p.b": 2, "c.e.nightly": 3*2 + 2}
	nodetest.Until(t, func() error {
		records := natstest.Must(c.bucket.History().After(t.Context(), 1, time.Time{}))(t)
		clear(got)
		first := slices.IndexFunc(records, func(r kv.Past) bool { return r.Key == "c.p.a" })
		for _, r := range records[max(first, 0):] {
			got[r.Key]++
		}
		return nodetest.ErrorUnless(got["c.p.a"] >= want["c.p.a"], "the history has %v", got)
	})
	if !maps.Equal(got, want) {
		t.Errorf("the history has %v, want %v", got, want)
	}
}
