//go:build unix

package main

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	natsserver "github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A wrapper is a subcommand that runs a user's command. It is a column of TestCommandContract.
type wrapper struct {
	name         string
	args         string // before the flags of a test; STREAM is the test's stream
	standby      string // a pattern that a second host prints when it can take over
	standbyQuery string // if set, standby is printed by this command line instead
	move         string // the command line that moves the work away from host a; GROUP is the fabric's only group

	failureCode string   // the problem when its command keeps failing
	retryFlags  []string // make it retry a command that cannot start
	giveUpFlags []string // make it give up at the command's first failure

	isService     bool // its command runs until it is stopped
	startsAtOnce  bool // it does not wait for a turn before it starts its command
	isJob         bool // its runs are recorded
	isManual      bool // no host takes over from it, so it has only the rows of inputSituations
	runsOnce      bool // no host runs the command again after it has ended
	exitsWithWork bool // the wrapper exits with the command's code
	takesStdin    bool
	servesHTTP    bool
	sharesPID     bool // several processes may have the same FABRIC_ID
	hasProtocol   bool // it reads the command's stdout, and asks the command to finish without a signal
	moveWaits     bool // a move waits for the command without a limit

	// failsIfSignaledLast says that the history shows a failure if a supervisor signals the command
	// before the wrapper. The wrapper's shutdown then begins when the command's output closes.
	failsIfSignaledLast bool

	// awaitTurn runs in the command, and returns when that has the work. It is nil if every start has the work.
	awaitTurn func(*contractWork)
}

var wrappers = []wrapper{
	{
		name: "lead", args: "lead work", standby: "waiting to lead", move: "election transfer work b", failureCode: "leader_failing",
		retryFlags: []string{"--retry"}, isService: true, exitsWithWork: true, takesStdin: true, servesHTTP: true, sharesPID: true,
	},
	{
		name: "once", args: "lead work --once 1h --label work", standby: "waiting to lead", move: "job cancel work", failureCode: "job_failed",
		isJob: true, runsOnce: true, exitsWithWork: true, takesStdin: true, servesHTTP: true, sharesPID: true,
	},
	{
		name: "cron", args: "cron --label work @every_3s work", standby: "WAITING", standbyQuery: "election show work", move: "job cancel work",
		failureCode: "job_failed", isJob: true, servesHTTP: true, sharesPID: true,
	},
	{
		name: "jobrun", args: "job run work --label work",
		isJob: true, isManual: true, exitsWithWork: true, takesStdin: true,
	},
	{
		name: "lock", args: "lock work", standby: "waiting for the lock",
		exitsWithWork: true, takesStdin: true, sharesPID: true,
	},
	{
		name: "balance", args: "balance -p work", move: "group drain work a", failureCode: "work_failing",
		giveUpFlags: []string{"--restart-policy", "never"}, isService: true, servesHTTP: true, awaitTurn: (*contractWork).awaitFirstIndex,
	},
	{
		name: "consume", args: "consume STREAM --group work --key-token 2 --workers 1", standby: "consuming", move: "group drain GROUP a",
		failureCode: "consumer_stuck", giveUpFlags: []string{"--attempts", "1"}, servesHTTP: true, moveWaits: true,
	},
	{
		name: "pipe", args: "pipe", standby: "campaigning", move: "election transfer work b", failureCode: "leader_failing",
		isService: true, startsAtOnce: true, exitsWithWork: true, servesHTTP: true, moveWaits: true, hasProtocol: true,
		failsIfSignaledLast: true, awaitTurn: (*contractWork).campaignOverPipe,
	},
}

// A situation is a row of TestCommandContract.
type situation struct {
	name    string
	applies func(wrapper) bool // nil: to every wrapper
	check   func(*contractCell)
}

func onLinux(wrapper) bool { return canFindStrays }

func canMove(w wrapper) bool { return w.move != "" }

func takesStdin(w wrapper) bool { return w.takesStdin }

// The slowest situations come first.
var situations = []situation{
	{"keeps failing", func(w wrapper) bool { return w.failureCode != "" }, (*contractCell).checkFailures},
	{"lease lost while running", nil, func(c *contractCell) { c.loseLease(workIsStubborn, func(*proc) {}) }},
	{"lease lost after SIGTERM", nil, func(c *contractCell) {
		c.loseLease(workIsStubborn, func(a *proc) { a.Process.Signal(syscall.SIGTERM); c.await("asked") })
	}},
	{"lease lost during a move", canMove, func(c *contractCell) {
		c.loseLease(workIsStubborn, func(*proc) { c.requestMove(); c.await("asked") })
	}},
	{"lease lost with leftovers", nil, func(c *contractCell) {
		c.loseLease(workDaemonizes, func(*proc) { c.touch("go"); c.await("left behind") })
	}},
	{"wrapper gets SIGKILL", nil, func(c *contractCell) {
		a := c.startPair(workHasChildren)
		a.Process.Kill()
		c.checkHandover()
		a.prints("killed the command.*fabric-node has ended")
	}},
	{"SIGTERM", nil, func(c *contractCell) {
		c.startPair(workIsSlow).Process.Signal(syscall.SIGTERM)
		c.checkHandover("finished")
	}},
	{"SIGTERM reaches the command first", nil, func(c *contractCell) { c.checkCommandSignaledFirst(syscall.SIGTERM) }},
	{"SIGINT reaches the command first", nil, func(c *contractCell) { c.checkCommandSignaledFirst(syscall.SIGINT) }},
	{"planned move", canMove, func(c *contractCell) {
		c.startPair(workIsSlow)
		request := c.requestMove()
		c.checkHandover("finished")
		request.exits(exit.OK)
	}},
	{"planned move exceeds --grace", func(w wrapper) bool { return canMove(w) && !w.moveWaits }, func(c *contractCell) {
		a := c.startPair(workIsStubborn, "-q", "--grace", "1s")
		c.requestMove()
		c.checkHandover()
		a.prints("killed the command.*not finished within 1s")
	}},
	{"--stop-signal after SIGTERM", nil, func(c *contractCell) {
		c.checkStopSignal(func(a *proc) { a.Process.Signal(syscall.SIGTERM) })
	}},
	{"--stop-signal in a move", func(w wrapper) bool { return canMove(w) && !w.moveWaits }, func(c *contractCell) {
		c.checkStopSignal(func(*proc) { c.requestMove() })
	}},
	{"--stop-signal KILL", nil, func(c *contractCell) {
		a := c.prepare("a", workIdles, "--stop-signal", "KILL").start()
		a.exits(exit.Usage)
		a.prints("choose one of.*TERM")
	}},
	{"leftovers finish", nil, func(c *contractCell) {
		c.startPair(workUploads)
		c.touch("go")
		c.checkHandover("finished")
	}},
	{"leftovers exceed --grace", nil, func(c *contractCell) {
		a := c.startPair(workDaemonizes, "-q", "--grace", "1s")
		c.touch("go")
		c.checkHandover()
		a.prints("(?s)left running.*not finished within 1s.*killed the command")
		if c.exitsWithWork {
			a.exits(exit.OK)
		}
		if c.runsOnce { // the next run would end the problem
			until(c.t, "job_leftovers_killed", c.problems)
		}
		if c.isJob {
			until(c.t, "left behind were killed", func() string { return c.query("job show work") })
		}
	}},
	{"leftovers are named", onLinux, func(c *contractCell) {
		c.touch("go")
		c.prepare("a", workDaemonizes).start().prints("waiting for the processes.*processes=" + contractWorkName)
	}},
	{"idle leftover", onLinux, (*contractCell).checkIdleLeftover},
	{"unmarked daemon is stopped", onLinux, (*contractCell).checkUnmarkedDaemonIsStopped},
	{"unmarked daemon is spared", onLinux, (*contractCell).checkUnmarkedDaemonIsSpared},
	{"nested wrapper and cleanup", func(w wrapper) bool { return !w.hasProtocol }, (*contractCell).checkOneSIGTERM},
	{"closed output", func(w wrapper) bool { return !w.hasProtocol }, (*contractCell).checkClosedOutput},
	{"Ctrl-Z", nil, (*contractCell).checkSuspensionIsRefused},
	{"script of the manual is stopped", nil, (*contractCell).checkManualScriptIsResumed},
	{"script of the manual fails", func(w wrapper) bool { return w.exitsWithWork }, (*contractCell).checkManualScriptFails},
	{"cannot start at start-up", nil, func(c *contractCell) {
		a := c.prepare("a", workIdles)
		c.writeCommand("#!/no/such/interpreter\n")
		a.start().exits(exit.NoCommand)
		a.prints("interpreter")
		c.writeCommand(workScript)
		c.prepare("b", workIdles).start()
		c.awaitFirstAttempt("started")
	}},
	{"cannot be executed at the first start", func(w wrapper) bool { return w.exitsWithWork || !w.isJob }, func(c *contractCell) {
		a := c.prepare("a", workIdles, c.retryFlags...)
		c.writeCommand("no interpreter is named\n")
		a.start().exits(exit.NotExecutable)
		c.writeCommand(workScript)
		c.prepare("b", workIdles).start()
		c.awaitFirstAttempt("started")
	}},
	{"cannot start later", func(w wrapper) bool { return !w.startsAtOnce }, (*contractCell).checkLateStartFailure},
	{"this period's run has failed", func(w wrapper) bool { return w.runsOnce }, func(c *contractCell) {
		c.touch("broken")
		c.prepare("a", workFails).start().exits(7)
		again := c.prepare("a", workFails, "-q").start()
		again.exits(exit.OK)
		again.prints("failed.*exit code 7")
		c.prepare("a", workFails, "--require-success").start().exits(exit.Failed)
	}},
	{"inner lock", nil, func(c *contractCell) {
		c.prepare("a", workTakesALock).start()
		if got := c.await("inner lock:"); got != "<nil>" {
			c.t.Errorf("the inner lock ended with %s", got)
		}
	}},
	{"shared FABRIC_ID", func(w wrapper) bool { return w.sharesPID }, func(c *contractCell) {
		first := c.prepare("a", workIdles).start()
		c.await("started")
		c.startStandby("a", workIdles)
		first.stop()
		c.checkHandover()
	}},
	{"NATS is not up yet", nil, func(c *contractCell) {
		c = newContractCell(c.t, natstest.Start(c.t), c.wrapper, 0)
		c.server.Stop()
		flags := []string{"--wait", "10m"}
		if c.servesHTTP {
			flags = []string{"--http", "127.0.0.1:0"}
		}
		b := c.prepare("b", workIdles, flags...).start()
		b.prints("no server at")
		time.Sleep(cli.DefaultTimeout + time.Second) // nothing shows that a timeout has not fired
		if c.servesHTTP {
			checkResponse(c.t, b.httpURL()+"/livez", http.StatusOK)
			checkResponse(c.t, b.httpURL()+"/readyz", http.StatusServiceUnavailable)
		}
		c.server.Start()
		c.awaitFirstAttempt("started")
	}},
	{"SIGUSR1, SIGUSR2 and SIGHUP", nil, func(c *contractCell) {
		a := c.prepare("a", workIdles, "--grace", "1s").start()
		c.await("started")
		for _, sig := range []syscall.Signal{syscall.SIGUSR1, syscall.SIGUSR2} {
			a.Process.Signal(sig)
			c.await(fmt.Sprintf("signal %d", sig))
		}
		a.Process.Signal(syscall.SIGHUP)
		a.code()
		c.checkWorkIsGone()
	}},
}

// inputSituations are the rows about standard input.
var inputSituations = []situation{
	{"file on stdin", takesStdin, func(c *contractCell) {
		a := c.prepare("a", workReadsInput)
		file := c.openInput()
		a.Stdin = file
		a.start().exits(exit.OK)
		contains(c.t, "what the command did", c.events(), `input "hello"`)
		if must(file.Seek(0, 1)) != 0 {
			c.t.Error("the caller's offset has moved")
		}
	}},
	{"pipe with --stdin", takesStdin, func(c *contractCell) {
		a := c.prepare("a", workReadsInput, "--stdin")
		a.Stdin = strings.NewReader("hello")
		a.start().exits(exit.OK)
		contains(c.t, "what the command did", c.events(), `input "hello"`)
	}},
	{"data in a pipe without --stdin", takesStdin, func(c *contractCell) {
		a := c.prepare("a", workReadsInput)
		r, w, err := os.Pipe()
		natstest.Check(c.t, err)
		defer r.Close()
		natstest.Must(w.WriteString("hello"))(c.t)
		w.Close()
		a.Stdin = r

		a.start().exits(exit.Usage)
		a.prints("pass it on with --stdin")
	}},
}

// TestCommandContract checks every wrapper in every situation, with real processes. The rules are those of docs/commands.md.
//
// It is not parallel, because its processes would starve the tests beside it.
func TestCommandContract(t *testing.T) {
	natstest.Gate(t)
	// Each of about 200 fabrics reserves storage for its history.
	server := natstest.Start(t, func(o *natsserver.Options) { o.JetStreamMaxStore = 64 << 30 })
	// The cells mostly wait for leases, so many more run at a time than t.Parallel would allow.
	slots := make(chan struct{}, 32)
	var cells sync.WaitGroup
	for row, s := range slices.Concat(situations, inputSituations) {
		aboutInput := row >= len(situations)
		for _, w := range wrappers {
			if w.isManual && !aboutInput {
				continue
			}
			if s.applies != nil && !s.applies(w) {
				continue
			}
			slots <- struct{}{}
			cells.Go(func() {
				defer func() { <-slots }()
				t.Run(s.name+"/"+w.name, func(t *testing.T) { s.check(newContractCell(t, server, w, row)) })
			})
		}
	}
	cells.Wait()
}
