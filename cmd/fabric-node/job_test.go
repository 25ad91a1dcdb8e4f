//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/leader"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startInShop starts a process in the fabric shop. script is its shell command.
func startInShop(t *testing.T, url, line, script string) *proc {
	args := append([]string{"-k", "shop", "-s", url}, strings.Fields(line)...)
	return command(t, append(args, "--", "sh", "-c", script)...).start()
}

func TestJobDelete(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	shop, node := inShop(t, s.URL()), joinShop(t, s.URL(), "web-1")
	for name, result := range map[string]error{"monthly": nil, "retired": errors.New("disk full")} {
		_, _ = must(election.New(node, election.Config{Name: name})).Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return result })
	}
	shop(exit.OK, "job ls").stdout("retired", "disk full")
	for _, verb := range []string{"show", "run", "cancel", "delete"} {
		shop(exit.NotFound, "job "+verb+" retierd").stderr("did you mean retired?", "fabric-node job list -k shop")
	}
	shop(exit.NotFound, "job cancel retired").stderr("not running")
	shop(exit.Usage, "job delete retired").stderr("--yes")
	shop(exit.OK, "job delete retired --dry-run").stdout("would delete job retired")
	shop(exit.OK, "job show retired").stdout("disk full").stderr("fabric-node job run retired")
	shop(exit.OK, "job delete retired --yes").stdout("deleted job retired")
	for _, view := range []string{"status -o json", "job list", "election list"} {
		shop(exit.OK, view).stdout("monthly").nowhere("retired")
	}
	shop(exit.NotFound, "job delete retired --yes")
}

func TestJobRunAndCancel(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	host := startInShop(t, s.URL(), "cron -i host-a --timezone Europe/Berlin @yearly backup", "echo started; exec sleep 100")
	untilPrinted(t, "backup", "job", "list", "-k", "shop", "-s", s.URL(), "-q")
	shop(exit.OK, "job show backup").stdout("@yearly", "Europe/Berlin", "(host-a)")
	shop(exit.Failed, "job delete backup --yes").stderr("in use by host-a")

	manual := command(t, "job", "run", "backup", "-k", "shop", "-s", s.URL()).start()
	host.prints("started")
	shop(exit.OK, "job cancel backup --timeout 1m").stdout("canceled backup on host-a")
	manual.exits(exit.Failed)
	shop(exit.OK, "job show backup").stdout("canceled (manual)\n")
	shop(exit.OK, "job show backup -o ndjson").stdout(`"result":"canceled"`).nowhere(`"problems"`)

	// --on-loss does not protect a command from being canceled.
	once := startInShop(t, s.URL(), "lead report --label report --once 1h --on-loss ignore", "echo started; exec sleep 100")
	once.prints("started")
	shop(exit.OK, "job cancel report --timeout 1m")
	once.exits(exit.Lost)
	next := startInShop(t, s.URL(), "lead report --label report --once 1h", "exit 9")
	next.exits(exit.OK)
	next.prints("was canceled")
}

func TestFirstRunInAMistypedFabric(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	joinShop(t, s.URL(), "web-1")
	for name, warns := range map[string]bool{"shpo": true, "blog": false} {
		p := command(t, "lead", "-q", "-k", name, "-s", s.URL(), "backup", "--once", "1h", "--", "true").start()
		p.exits(exit.OK)
		if got := strings.Contains(p.log.String(), "shop/production"); got != warns {
			t.Errorf("-k %s prints %q, want a warning: %t", name, &p.log, warns)
		}
	}
}

func TestElectionVerbs(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	stopped := filepath.Join(t.TempDir(), "stopped")
	slow := startInShop(t, s.URL(), "lead -i a --ttl 1m --grace 25s billing", `trap 'echo stopping' TERM; echo started; until [ -e `+stopped+` ]; do sleep 0.1; done`)
	slow.prints("started")
	next := startInShop(t, s.URL(), "lead -i b --priority 7 billing", "echo started; exec sleep 100")
	untilPrinted(t, `WAITING.*\nb +\S+ +7`, "election", "show", "billing", "-k", "shop", "-s", s.URL())
	shop(exit.OK, "election show billing").stdout(" 7\n")
	var shown leader.ShowObject
	natstest.Check(t, json.Unmarshal([]byte(shop(exit.OK, "election show billing -o json").out), &shown))
	if shown.PID != "a" || len(shown.Candidates) != 1 {
		t.Errorf("election show prints %+v, want the leader a and one candidate", shown)
	}
	for _, verb := range []string{"show", "transfer", "resign", "delete"} {
		shop(exit.NotFound, "election "+verb+" biling").stderr("did you mean billing?")
	}
	shop(exit.NotFound, "election transfer billing bb").stderr(`billing has no waiting candidate "bb"; did you mean b?`)
	offers(t, s.URL(), "election transfer billing", "b")
	shop(exit.Failed, "election delete billing --yes").stderr("in use by a")

	shop(exit.Timeout, "election transfer billing b --timeout 2s").stderr("may still")
	slow.prints("stopping")
	natstest.Check(t, os.WriteFile(stopped, nil, 0o600))
	slow.exits(exit.Lost)
	next.prints("started")
	shop(exit.OK, "election resign billing --timeout 1m").stdout("b").stderr("b has resigned")
	shop(exit.OK, "election show billing").stdout("none")
	shop(exit.OK, "election delete billing --yes")
	shop(exit.NotFound, "election show billing")
}

// Only the leader can list the candidates, and they wait until the lease of a crashed one has ended.
func TestCandidatesOfACrashedLeaderAreUnknown(t *testing.T) {
	natstest.Medium(t)
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, runLine lineRunner) {
		joinOn := func(conn *nats.Conn, pid string) *fabric.Node {
			return joinShop(t, "", pid, func(c *fabric.Config) {
				c.Conn = conn
				c.Lease = time.Minute // it must outlast the command
				c.Logger = slog.New(slog.DiscardHandler)
			})
		}
		standby := joinOn(s.Connect(), "standby")
		conn := s.Connect()
		crashed := joinOn(conn, "crashed")
		natstest.Must(must(election.New(crashed, election.Config{Name: "billing"})).Campaign(t.Context()))(t)
		go must(election.New(standby, election.Config{Name: "billing"})).Campaign(t.Context())
		time.Sleep(time.Second)

		conn.Close()
		time.Sleep(time.Millisecond)                        // until the server has removed its subscriptions
		_, _ = standby.Request(t.Context(), "crashed", nil) // no responder: that reveals the failure
		time.Sleep(3 * time.Second)

		var out output
		runLine(exit.OK, "election show billing -o json", &out)
		var shown leader.ShowObject
		natstest.Check(t, json.Unmarshal([]byte(out.String()), &shown))
		if shown.LeaseEnds.IsZero() {
			t.Fatalf("election show prints %s, want lease_ends", out.String())
		}
		if shown.Candidates != nil {
			t.Errorf("the candidates are %v, want null", shown.Candidates)
		}
	})
}

// A Kubernetes Job or a service manager repeats an invocation that has failed.
func TestOnceAfterAFailedRun(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	startInShop(t, s.URL(), "lead -q report --label report --once 1h --require-success", "exit 3").exits(3)
	for _, flags := range []string{"", " --wait 1m"} { // with --wait, it joins before it finds the run
		shop(exit.OK, "lead -q report --label report --once 1h"+flags+" -- true").stderr("failed after", "exit code 3")
		shop(exit.Failed, "lead -q report --label report --once 1h --require-success"+flags+" -- true").stderr("exit code 3", "fabric-node job run report")
	}
	startInShop(t, s.URL(), "job run report --label report", "true").exits(exit.OK)
	shop(exit.OK, "lead -q report --label report --once 1h --require-success -- false").nowhere("report")
	shop(exit.Usage, "lead report --require-success -- true").stderr("needs --once")
}

func TestJobWarnsOfKilledLeftovers(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	startInShop(t, s.URL(), "lead backup --once 1h --grace 100ms", "sleep 100 &").exits(exit.OK)
	shop(exit.OK, "job show backup").stdout("ok, but processes that it left behind were killed").stderr("--grace")
	shop(exit.OK, "status -o ndjson").stdout(`"code":"job_leftovers_killed"`)
}

// The login is relative to the operator's directory, and the saved command to that of the crontab.
func TestJobRunResolvesRelativePaths(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	s := natstest.Start(t)
	operatorDir, cache := t.TempDir(), t.TempDir()
	crontabDir := filepath.Join(operatorDir, "app")
	program := filepath.Join(crontabDir, "sh")
	natstest.Check(t, os.Mkdir(crontabDir, 0o700))
	natstest.Check(t, os.Symlink("/bin/sh", program))
	natstest.Check(t, os.WriteFile(filepath.Join(operatorDir, "prod.json"), []byte(`{"url":"`+s.URL()+`"}`), 0o600))
	startIn := func(dir, line string) *proc {
		p := command(t, strings.Fields(line)...)
		p.Dir = dir
		p.Env = append(p.Env, "XDG_CACHE_HOME="+cache)
		return p.start()
	}
	startIn(crontabDir, "lead paths --once 1h --context ../prod.json -- ./sh -c pwd").exits(exit.OK)

	const runNow = "job run paths --context ./prod.json"
	manual := startIn(operatorDir, runNow)
	manual.exits(exit.OK)
	manual.prints(crontabDir)

	natstest.Check(t, os.Remove(program))
	startIn(operatorDir, runNow).exits(exit.NoCommand)
	natstest.Check(t, os.Remove(crontabDir))
	startIn(operatorDir, runNow).exits(exit.Failed)
}

// A program such as make trusts PWD. The command is no shell, which would correct that variable.
func TestJobRunSetsPWDAndMentionsVariables(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url, cache := natstest.Start(t).URL(), t.TempDir()
	runIn := func(dir, line string) string {
		p := command(t, strings.Fields(line)...)
		p.Dir = dir
		p.Env = append(p.Env, "XDG_CACHE_HOME="+cache, "FABRIC_SERVER="+url, "PWD="+dir)
		p.start().exits(exit.OK)
		return p.log.String()
	}
	crontabDir := t.TempDir()
	runIn(crontabDir, "lead backup --once 1h -- printenv PWD")

	contains(t, "the output of job run", runIn(t.TempDir(), "job run backup"), crontabDir+"\n", "not those of the crontab")
}

func TestCronSaysThatItIgnoresAZone(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	for i, tt := range []struct {
		env  map[string]string // the job's environment file
		want string            // the variable that the note names
	}{
		{env: map[string]string{"TZ": "Europe/Berlin"}, want: "TZ"},
		{env: map[string]string{"CRON_TZ": "Europe/Berlin", "TZ": "UTC"}, want: "CRON_TZ"},
		{env: map[string]string{"CRON_TZ": "UTC", "TZ": "Europe/Berlin"}},
		{env: map[string]string{"TZ": "Europe/Berlin", "TIMEZONE": "UTC"}},
		{env: map[string]string{"TZ": "Europe/Berlin", "OPTIONS": "--timezone UTC"}},
		{env: map[string]string{"TZ": "UTC"}},
	} {
		env := map[string]string{"FABRIC_SERVER": url, "SCHEDULE": "@yearly", "CRON_TZ": ""}
		maps.Copy(env, tt.env)
		p := deployment{instance: fmt.Sprint("job", i), program: []string{"true"}, env: env}.command(t, cronUnit).start()
		if got := p.prints(`(?s)^(?:.*because (\w+) is ignored)?.*next run of \S+ \S+T00:00:00Z`)[1]; got != tt.want {
			t.Errorf("with %v, the note names %q, want %q", tt.env, got, tt.want)
		}
		p.stop()
	}
}
