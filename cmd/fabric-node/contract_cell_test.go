//go:build unix

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	// contractLease is long enough for a busy machine.
	contractLease = "10s"
	canFindStrays = runtime.GOOS == "linux"
	// workScript is the command of the wrappers. It is a script, so that a test can break it.
	workScript = "#!/bin/sh\nexec " + contractWorkName + ` "$@"` + "\n"
)

// A contractCell is one wrapper in one situation. It has its own fabric and directory, and up to two hosts: a does the work
// first, and reaches the server through a proxy, and b can take over.
type contractCell struct {
	wrapper
	t            *testing.T
	server       *natstest.Server
	url, fabric  string
	dir          string
	proxy        *natstest.Proxy
	hosts        int
	standbyHost  *proc
	standbyFlags []string
}

func newContractCell(t *testing.T, server *natstest.Server, w wrapper, row int) *contractCell {
	url := server.URL()
	c := &contractCell{wrapper: w, t: t, server: server, url: url, fabric: fmt.Sprint(w.name, row), dir: t.TempDir(), hosts: 1}
	c.proxy = natstest.NewProxy(t, strings.TrimPrefix(url, "nats://"), 1)
	c.touch("alive")
	c.writeCommand(workScript)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the command recorded:\n%s", c.events())
		}
	})
	if strings.Contains(w.args, "STREAM") {
		js := jetStreamAt(t, url)
		natstest.Must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: c.fabric, Subjects: []string{c.fabric + ".>"}}))(t)
		for range 2 {
			natstest.Must(js.Publish(t.Context(), c.fabric+".key", []byte("hello")))(t)
		}
	}
	return c
}

func (c *contractCell) touch(name string) {
	natstest.Check(c.t, os.WriteFile(filepath.Join(c.dir, name), nil, 0o600))
}

// openInput opens a file that contains "hello", as the messages of the cell's stream do.
func (c *contractCell) openInput() *os.File {
	file := natstest.Must(os.Open(tempFile(c.t, "input", "hello")))(c.t)
	c.t.Cleanup(func() { file.Close() })
	return file
}

// writeCommand replaces the user's command.
func (c *contractCell) writeCommand(script string) { c.writeScript("work", script) }

// writeScript replaces an executable. A process of its own writes the file, because another goroutine's fork could keep it
// open for writing, and then it could not be executed.
func (c *contractCell) writeScript(name, script string) {
	write := exec.Command("sh", "-c", "cat >new && chmod +x new && mv new "+name)
	write.Dir, write.Stdin = c.dir, strings.NewReader(script)
	natstest.Check(c.t, write.Run())
}

// command prepares a command line in the cell's fabric. An underscore in line is a space within a word.
func (c *contractCell) command(line string, more ...string) *proc {
	var args []string
	for word := range strings.FieldsSeq(line) {
		args = append(args, strings.NewReplacer("_", " ", "STREAM", c.fabric).Replace(word))
	}
	p := command(c.t, append(args, more...)...)
	p.Dir = c.dir
	p.Env = append(p.Env, "FABRIC_SERVER="+c.url, "FABRIC_CLUSTER="+c.fabric, "FABRIC_TTL="+contractLease)
	return p
}

// prepare prepares the wrapper of a host.
func (c *contractCell) prepare(host, behavior string, flags ...string) *proc {
	p := c.command(c.args, slices.Concat(flags, []string{"--", "./work", c.name, behavior})...)
	p.Env = append(p.Env, "FABRIC_ID="+host, fmt.Sprint("CONTRACT_HOSTS=", c.hosts))
	if host == "a" {
		p.Env = append(p.Env, "FABRIC_SERVER=nats://"+c.proxy.Addr())
	}
	return p
}

// startPair starts host a with the flags, and host b. It returns a, when that does the work and b waits for it.
func (c *contractCell) startPair(behavior string, flags ...string) *proc {
	c.hosts = 2
	a := c.prepare("a", behavior, flags...).start()
	if c.standby != "" { // otherwise the work begins when both hosts are there
		c.await("started")
	}
	c.startStandby("b", behavior)
	c.await("started")
	return a
}

// startStandby starts a second host, and returns when that can take over.
func (c *contractCell) startStandby(host, behavior string) {
	c.standbyHost = c.prepare(host, behavior, c.standbyFlags...).start()
	if c.standbyQuery == "" {
		c.standbyHost.prints(c.standby)
		return
	}
	until(c.t, c.standby, func() string { return c.query(c.standbyQuery) })
}

// query runs a command line in the cell's fabric, and returns what it prints.
func (c *contractCell) query(line string) string {
	_, out, errs := runCLI(c.t, append(strings.Fields(line), "-s", c.url, "-k", c.fabric)...)
	return out + errs
}

// requestMove starts the request that moves the work away from host a, and does not wait for its end.
func (c *contractCell) requestMove() *proc {
	line := c.move
	if strings.Contains(line, "GROUP") {
		line = strings.Replace(line, "GROUP", until(c.t, `"groups":\[\{"name":"(.*?)"`, func() string { return c.query("group list -o ndjson") })[1], 1)
		defer c.touch("moved")
	}
	if strings.HasPrefix(line, "election") {
		until(c.t, `(?m)^b `, func() string { return c.query("election show work") })
	}
	return c.command(line).start()
}

// loseLease disconnects host a after prelude, and checks that its command is gone in time, however long its --grace is.
func (c *contractCell) loseLease(behavior string, prelude func(a *proc)) {
	a := c.startPair(behavior, "-q", "--grace", "1h")
	prelude(a)
	c.proxy.Cut()
	c.checkHandover()
	a.prints("killed the command.*the lease is ending")
}

func (c *contractCell) events() string {
	text, _ := os.ReadFile(filepath.Join(c.dir, "events")) // it may not exist yet
	return string(text)
}

// await waits until the command has recorded an event that begins with this text, and returns the rest of it.
func (c *contractCell) await(event string) string {
	c.t.Helper()
	return strings.TrimSpace(until(c.t, "(?m)^"+regexp.QuoteMeta(event)+"(.*)\n", c.events)[1])
}

// awaitFirstAttempt waits until the command has recorded its start as event. If it has a message, that must be the first attempt at the first one.
func (c *contractCell) awaitFirstAttempt(event string) {
	c.t.Helper()
	if got := c.await(event); got != "" && got != "1 1" {
		c.t.Errorf("the command has the sequence and attempt %s, want 1 1", got)
	}
}

// checkHandover waits until a successor has started, or host b has found that there is nothing left to do. Nothing of the first
// command may run by then, and it must have recorded the events.
func (c *contractCell) checkHandover(events ...string) {
	c.t.Helper()
	until(c.t, "successor", func() string {
		select {
		case <-c.standbyHost.done:
			if c.runsOnce {
				c.checkWorkIsGone()
				return "no successor is needed"
			}
		default:
		}
		return c.events()
	})
	if strings.Contains(c.events(), "overlap") {
		c.t.Error("the successor started while the first command was running")
	}
	contains(c.t, "what the command did before its successor", c.events(), events...)
}

func (c *contractCell) checkWorkIsGone() {
	c.t.Helper()
	held := natstest.Must(os.Open(filepath.Join(c.dir, "held")))(c.t)
	defer held.Close()
	if unix.Flock(int(held.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		c.t.Error("the command is still running")
	}
}

// problems returns the problems of the fabric, as JSON.
func (c *contractCell) problems() string {
	var status struct{ Problems json.RawMessage }
	if text := c.query("status -o ndjson"); json.Unmarshal([]byte(text), &status) != nil {
		return text
	}
	return string(status.Problems)
}

// checkFailures lets the command fail until status says so, and restarts the wrapper as a service manager would.
func (c *contractCell) checkFailures() {
	c.touch("broken")
	start := func() *proc { return c.prepare("a", workFails, "--http", "127.0.0.1:0").start() }
	a := start()
	keepRunning := func(query func() string) func() string {
		return func() string {
			select {
			case <-a.done:
				a = start()
			case <-time.After(time.Second):
			}
			return query()
		}
	}
	until(c.t, `"code":"`+c.failureCode+`"[^}]*exit code 7`, keepRunning(c.problems))
	if c.failureCode == "leader_failing" || c.isJob {
		until(c.t, "fail.*exit code 7", func() string { return c.query("history") })
	}
	if c.failureCode == "work_failing" {
		awaitStatusCode(c.t, a.httpURL()+"/readyz", http.StatusServiceUnavailable)
	}
	if !c.isService {
		return // the problem ends with a run or a message that succeeds
	}
	natstest.Check(c.t, os.Remove(filepath.Join(c.dir, "broken")))
	until(c.t, "started", keepRunning(c.events))
	time.Sleep(lease.StableAfter - 10*time.Second)
	until(c.t, "^false", func() string { text := c.problems(); return fmt.Sprint(strings.Contains(text, "_failing"), text) })
	awaitStatusCode(c.t, a.httpURL()+"/readyz", http.StatusOK)
}

// checkLateStartFailure breaks the command while host b waits for its turn.
func (c *contractCell) checkLateStartFailure() {
	c.standbyFlags = c.retryFlags
	a := c.startPair(workIdles)
	c.writeCommand("#!/no/such/interpreter\n")
	a.stop()
	if c.exitsWithWork && c.retryFlags == nil {
		c.standbyHost.exits(exit.NoCommand)
		c.writeCommand(workScript)
		c.prepare("b", workIdles).start()
	} else {
		until(c.t, "cannot start|job_not_started", c.problems)
		c.writeCommand(workScript)
		if c.isJob { // b would try again only after a minute
			c.prepare("c", workIdles).start()
		}
	}
	c.awaitFirstAttempt("successor")
}
