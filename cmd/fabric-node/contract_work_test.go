//go:build unix

package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
)

// contractWorkName is the name under which the test binary is the user's command in TestCommandContract.
const contractWorkName = "contract-work"

func init() { programs[contractWorkName] = contractWorkMain }

// The behaviors of the command. Only its first start in a test acts them out. Every later start is a successor, which idles.
const (
	workIdles        = "idles"
	workIsSlow       = "is slow"             // it needs slowFinishTime after a request to finish
	workIsStubborn   = "is stubborn"         // it ignores every request
	workHasChildren  = "has children"        // one is in its process group, and on Linux one has left it
	workHasAWorker   = "has a worker"        // it finishes after SIGQUIT, and leaves the worker
	workUploads      = "leaves an upload"    // it exits with 0, and a child needs 2 s more
	workDaemonizes   = "leaves a daemon"     // it exits with 0, and a child ignores every request
	workLeavesSleep  = "leaves a sleep"      // and exits with 0
	workHidesADaemon = "hides a daemon"      // an orphan without an environment; it exits with 0 when told to
	workCleansUp     = "cleans up"           // after SIGTERM, in a new process group
	workPrints       = "prints"              // a line on stdout
	workReadsInput   = "reads its input"     // and exits
	workTakesALock   = "runs an inner lock"  // with the environment that it has inherited
	workFails        = "fails while told to" // every start exits with 7 while the file "broken" exists
)

// slowFinishTime is longer than the default of --timeout, so the command that requests a move must wait longer too.
const slowFinishTime = 6 * time.Second

// A contractWork is the user's command. It runs in the directory of its test, and appends what it does to the file "events". It
// and its children hold a lock on the file "held", so the kernel detects an overlap, and no clock is needed.
type contractWork struct {
	held *os.File
	// asked is closed when the wrapper's protocol asks the command to finish, and confirm answers that. Without a protocol,
	// both are nil.
	asked   chan struct{}
	confirm func()
}

func contractWorkMain() {
	go func() { // nothing outlives its test
		for cmdtest.Exists("alive") {
			time.Sleep(200 * time.Millisecond)
		}
		os.Exit(1)
	}()
	w, behavior := new(contractWork), os.Args[len(os.Args)-1]
	if os.Args[1] == "child" {
		w.actAsChild(behavior)
		return
	}
	column := wrappers[slices.IndexFunc(wrappers, func(c wrapper) bool { return c.name == os.Args[1] })]
	if column.awaitTurn != nil {
		column.awaitTurn(w)
	}
	if behavior == workFails && cmdtest.Exists("broken") {
		w.record("failed")
		os.Exit(7)
	}
	w.held = must(os.Create("held"))
	if unix.Flock(int(w.held.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		w.record("overlap")
	}
	attempt := strings.TrimSpace(os.Getenv("FABRIC_MESSAGE_SEQUENCE") + " " + os.Getenv("FABRIC_MESSAGE_ATTEMPT"))
	if os.Mkdir("first", 0o700) != nil {
		w.held.Close()
		w.record("successor %s", attempt)
		w.idle()
	}
	w.act(behavior, attempt)
}

func (w *contractWork) act(behavior, attempt string) {
	user, term := make(chan os.Signal, 2), make(chan os.Signal, 1)
	signal.Notify(user, syscall.SIGUSR1, syscall.SIGUSR2)
	go func() {
		for sig := range user {
			w.record("signal %d", sig)
		}
	}()
	if behavior == workIsStubborn || behavior == workCleansUp || behavior == workIsSlow && w.asked == nil {
		signal.Notify(term, syscall.SIGTERM)
	}
	if behavior == workHasAWorker {
		signal.Notify(term, syscall.SIGQUIT)
		w.startChild(behavior, false)
	}
	if behavior == workHasChildren {
		w.startChild(workIsStubborn, false)
		w.startChild(workIsStubborn, canFindStrays)
	}
	if behavior == workHidesADaemon {
		w.runInNewSession(`env -i "$(command -v ` + contractWorkName + `)" child '` + behavior + `' &`)
		<-w.whenExists("daemon")
	}
	w.record("started %s", attempt)
	switch behavior {
	case workIsSlow, workIsStubborn:
		select {
		case <-term:
		case <-w.asked:
		case <-w.whenExists("moved"): // a consumer's command is not told of a move
		}
		w.record("asked")
		if behavior == workIsSlow {
			time.Sleep(slowFinishTime)
			w.record("finished")
			w.held.Close()
			if w.confirm != nil {
				w.confirm()
			}
			os.Exit(1) // so that a job is resumed
		}
	case workUploads, workDaemonizes:
		<-w.whenExists("go")
		w.startChild(behavior, false)
		os.Exit(0)
	case workLeavesSleep:
		<-w.whenExists("go")
		w.runInNewSession("sleep 100 &")
		os.Exit(0)
	case workHidesADaemon:
		<-w.whenExists("go")
		os.Exit(0)
	case workCleansUp:
		<-term
		err := w.runInNewSession("sleep 1")
		w.record("cleanup: %v, %d more signals", err, len(term))
		os.Exit(1)
	case workHasAWorker:
		<-term
		time.Sleep(300 * time.Millisecond) // a signal to the worker would be recorded by then
		w.record("finished")
		os.Exit(1)
	case workPrints:
		fmt.Println("a line")
	case workReadsInput:
		w.record("input %q", must(io.ReadAll(os.Stdin)))
		os.Exit(0)
	case workTakesALock:
		inner := exec.Command("fabric-node", "lock", "other", "--", "true")
		inner.Stderr = os.Stderr
		w.record("inner lock: %v", inner.Run())
	}
	w.idle()
}

// startChild starts a process that shares the lock, and returns when that has set up its signals.
func (w *contractWork) startChild(behavior string, ownSession bool) {
	child := exec.Command(contractWorkName, "child", behavior)
	child.ExtraFiles, child.SysProcAttr = []*os.File{w.held}, &syscall.SysProcAttr{Setsid: ownSession}
	ready := must(child.StdoutPipe())
	if err := child.Start(); err != nil {
		panic(err)
	}
	io.ReadAll(ready)
}

// runInNewSession runs a script that shares the lock.
func (w *contractWork) runInNewSession(script string) error {
	shell := exec.Command("sh", "-c", script)
	shell.ExtraFiles = []*os.File{w.held}
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return shell.Run()
}

func (w *contractWork) actAsChild(behavior string) {
	if behavior == workHidesADaemon {
		os.WriteFile("daemon", nil, 0o600)
		<-w.whenExists("ping")
		w.record("daemon is alive")
		return
	}
	if behavior == workHasAWorker {
		term := make(chan os.Signal, 1)
		signal.Notify(term, syscall.SIGTERM)
		os.Stdout.Close()
		<-term
		w.record("worker got SIGTERM")
		return
	}
	if behavior != workUploads {
		signal.Ignore(syscall.SIGTERM)
	}
	parent := os.Getppid()
	os.Stdout.Close()
	for os.Getppid() == parent {
		time.Sleep(50 * time.Millisecond)
	}
	w.record("left behind")
	if behavior != workUploads {
		w.idle()
	}
	time.Sleep(2 * time.Second)
	w.record("finished")
}

// awaitFirstIndex returns if this worker has index 0. The first one also needs all hosts to have joined, because a join
// restarts it.
func (w *contractWork) awaitFirstIndex() {
	if os.Getenv("FABRIC_WORKER_INDEX") != "0" || !cmdtest.Exists("first") && os.Getenv("FABRIC_WORKER_TOTAL") != os.Getenv("CONTRACT_HOSTS") {
		w.idle()
	}
}

// campaignOverPipe returns when the program leads.
func (w *contractWork) campaignOverPipe() {
	fmt.Println(`{"op":"campaign","name":"work"}`)
	fmt.Fprintln(os.Stderr, "campaigning")
	leading := make(chan struct{})
	w.asked = make(chan struct{})
	var stop struct {
		Type string
		Re   int
	}
	w.confirm = func() { fmt.Printf(`{"op":"stopped","re":%d}`+"\n", stop.Re) }
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan() && json.Unmarshal(lines.Bytes(), &stop) == nil; {
			switch stop.Type {
			case "leading":
				close(leading)
			case "stop":
				close(w.asked)
				return
			}
		}
	}()
	<-leading
}

func (w *contractWork) record(format string, args ...any) {
	file := must(os.OpenFile("events", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600))
	defer file.Close()
	fmt.Fprintf(file, format+"\n", args...)
}

func (w *contractWork) whenExists(name string) <-chan struct{} {
	exists := make(chan struct{})
	go func() {
		defer close(exists)
		for !cmdtest.Exists(name) {
			time.Sleep(100 * time.Millisecond)
		}
	}()
	return exists
}

// idle never returns. It keeps w reachable, so that the garbage collector does not release the lock.
func (w *contractWork) idle() {
	for {
		time.Sleep(time.Hour)
		w.record("forgotten %v", w.held)
	}
}
