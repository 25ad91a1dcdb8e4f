package fabrictest

import (
	"context"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Cluster is the name of every test fabric. Each test fabric has its own server, so the fabrics do
// not interfere.
const Cluster = "test"

const (
	// joinTimeout turns a Join that cannot succeed into a failure instead of a hanging test.
	joinTimeout = time.Minute
	// leaveTimeout limits how long the cleanup waits for a node's work to stop.
	leaveTimeout = 10 * time.Second
	// offlineLeaveTimeout replaces it for a node that cannot reach the server, and would always wait in vain.
	offlineLeaveTimeout = 10 * time.Millisecond
)

// FakeTime runs test with a fake clock, as [testing/synctest.Test] does. The clock jumps ahead whenever all goroutines of
// the test are blocked, so time.Sleep and timeouts cost no real time. Use FakeTime instead of synctest.Test, which crashes
// when a second test reuses the timers that nats.go and the server keep between tests.
//
// The rules of package synctest apply:
//   - Create the [Fabric] and everything else inside the function test, with the t that this
//     function gets.
//   - All goroutines must exit when the test ends. Pass them t.Context(), and wait for them in t.Cleanup, because the clock
//     stops after the last cleanup.
//   - The clock stands still while a goroutine waits for a real network connection or for a mutex.
//
// Every lease renewal still runs, so simulating a day takes minutes of processor time. Shorten the program's intervals
// instead, or let the nodes leave during a long sleep.
//
// A test that calls FakeTime must not run in parallel with other tests that use NATS.
func FakeTime(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	natstest.FakeTimeWithoutWatchdog(t, test)
}

// A Fabric is a NATS server with JetStream and the nodes that use it, for one test.
//
// Its methods report errors with t.Fatal, so call them from the goroutine that runs the test. Disconnect, Reconnect, Crash
// and StopServer may also be called from other goroutines, such as handlers.
type Fabric struct {
	t      testing.TB
	server *natstest.Server
	log    *logWriter

	mu        sync.Mutex              // guards the fields below, and those of each process
	processes map[fabric.PID]*process // the newest for each PID
	stopped   bool                    // the server is down
}

// A process is what the fault methods act on: the network link of one call of Config or Join.
type process struct {
	link    *natstest.Link
	node    *fabric.Node // nil if the test joined by itself
	offline bool
	crashed bool
}

// New starts a server whose data is in a temporary directory. The server stops when the test ends.
func New(t testing.TB) *Fabric {
	t.Helper()
	f := &Fabric{t: t, log: &logWriter{out: t.Output()}, processes: map[fabric.PID]*process{}}
	t.Cleanup(f.log.close)
	f.server = natstest.Start(t, func(o *server.Options) { o.DontListen = true })
	return f
}

// Join joins the fabric as pid, and returns the node. The node leaves when the test ends. Each configure function may
// first change the result of [Fabric.Config], for example to set a Mailbox or a shorter Lease.
//
// To restart a process, call Join again with its PID after [Fabric.Crash] or Leave.
func (f *Fabric) Join(pid fabric.PID, configure ...func(*fabric.Config)) *fabric.Node {
	f.t.Helper()
	cfg, p := f.newProcess(pid)
	for _, c := range configure {
		c(&cfg)
	}
	// Again, because a function that replaced the options would make the node connect to a real server.
	cfg.NATS = append(cfg.NATS, nats.InProcessServer(p.link))
	node, err := fabric.Join(natstest.Within(f.t, joinTimeout), cfg)
	if err != nil {
		f.t.Fatalf("fabrictest: join as %q: %v", pid, err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	p.node = node
	f.processes[node.PID()] = p // pid may have been empty
	f.t.Cleanup(func() { f.leave(p) })
	return node
}

// Config returns the settings for joining this fabric as pid. Use Config if the code under test
// calls [fabric.Join] itself. That code must also leave before the test ends. Change any field
// except URL and Conn, and only append to NATS.
func (f *Fabric) Config(pid fabric.PID) fabric.Config {
	cfg, _ := f.newProcess(pid)
	return cfg
}

func (f *Fabric) newProcess(pid fabric.PID) (fabric.Config, *process) {
	p := &process{link: f.server.Link()}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.processes[pid] = p
	return fabric.Config{
		Cluster: Cluster, PID: pid, NATS: []nats.Option{nats.InProcessServer(p.link)},
		Logger: slog.New(slog.NewTextHandler(f.log, nil)).With("node", pid),
	}, p
}

// leave closes the node of p. It ignores the error, because a test may end in the middle of a fault.
func (f *Fabric) leave(p *process) {
	f.mu.Lock()
	timeout := leaveTimeout
	if p.offline || f.stopped {
		timeout = offlineLeaveTimeout
	}
	f.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(f.t.Context()), timeout)
	defer cancel()
	_ = p.node.Leave(ctx)
}

// Connect returns a plain NATS connection to the server. It reconnects after a restart of the server, and is closed when
// the test ends.
func (f *Fabric) Connect() *nats.Conn {
	f.t.Helper()
	return f.server.Connect(natstest.FastOptions()...)
}

// JetStream returns a JetStream client on a new connection, with which a test can create streams and publish to them.
func (f *Fabric) JetStream() jetstream.JetStream {
	f.t.Helper()
	return natstest.JetStream(f.t, f.Connect())
}

// A logWriter writes to the test's output until the test ends. Package testing panics on a later write, which could come
// from a node that the test has not closed.
type logWriter struct {
	mu  sync.Mutex // guards out
	out io.Writer
}

func (w *logWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.out.Write(b)
}

func (w *logWriter) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.out = io.Discard
}
