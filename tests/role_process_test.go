//go:build unix

package tests

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A roleConfig configures the test binary when a test starts it as a member process.
type roleConfig struct {
	Role        string // a key of roles
	URL         string
	PID         fabric.PID
	Lease       time.Duration // default fabric.DefaultLease
	Mailbox     bool
	Count       int    // how many messages
	Size        int    // the size of each message, in bytes
	Rate        int    // Reliable messages per second
	SyncSenders int    // goroutines that each send one Acked or Durable message at a time
	JournalPath string // where the process writes its journal
}

// roles maps the name of each role to the function that the process runs after joining. stop is closed when
// the test wants the process to exit.
var roles = map[string]func(ctx context.Context, n *fabric.Node, p roleConfig, stop <-chan struct{}) error{
	"large-sender":   sendLarge,
	"large-receiver": receiveLarge,
	"large-counter":  countLarge,
	"sender":         runFaultSender,
	"receiver":       runFaultReceiver,
	"member":         runIdleMember,
}

const roleEnv = "NATSFABRIC_TEST_ROLE"

const roleTimeout = 30 * time.Minute

func init() { nodetest.AsChild(roleEnv, runRole) }

// runRole joins the fabric and runs the role. text is the roleConfig as JSON.
func runRole(text string) error {
	var p roleConfig
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), roleTimeout)
	defer cancel()
	stop := make(chan struct{})
	go func() { // ends with the process, which is soon after its input does
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(stop)
	}()
	n, err := fabric.Join(ctx, fabric.Config{
		Cluster: "t", PID: p.PID, URL: p.URL, Lease: p.Lease, Mailbox: fabric.Mailbox{On: p.Mailbox},
	})
	if err != nil {
		return err
	}
	reportValue("joined", 1)
	err = roles[p.Role](ctx, n, p, stop)
	if n.Context().Err() == nil { // it may have drained, which leaves
		err = errors.Join(err, n.Leave(ctx))
	}
	return err
}

// reportValue prints a named value for the test that started this process.
func reportValue(key string, value int) { fmt.Println(key, value) }

// A roleProcess is the test's handle on a process that runs a role. It keeps the latest value that the
// process has reported for each key.
type roleProcess struct {
	*childProcess
	cfg      roleConfig
	reported map[string]int
}

// startRole starts the test binary as a child process that runs the role in p.
func startRole(t testing.TB, p roleConfig) *roleProcess {
	t.Helper()

	a := &roleProcess{cfg: p, reported: map[string]int{}}
	cmd := nodetest.ChildCommand(os.Args[0], roleEnv, string(must(json.Marshal(p))))
	a.childProcess = spawn(t, string(p.PID), cmd, func(line []byte) {
		var key string
		var value int
		if n, _ := fmt.Sscan(string(line), &key, &value); n == 2 {
			a.reported[key] = value
		}
	})
	return a
}

// value returns the latest value that the process has reported for key.
func (a *roleProcess) value(key string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.reported[key]
}

// await waits until ok accepts the latest value of key, and returns that value.
func (a *roleProcess) await(key string, ok func(int) bool) (value int) {
	a.t.Helper()
	a.until("other "+key, func() bool { value = a.reported[key]; return ok(value) })
	return value
}

// atLeast returns a predicate that accepts n and higher values.
func atLeast(n int) func(int) bool { return func(v int) bool { return v >= n } }

// runIdleMember is the role of a member that does nothing. It reports "seen" once it is in its own view.
func runIdleMember(ctx context.Context, n *fabric.Node, _ roleConfig, stop <-chan struct{}) error {
	if _, err := n.AwaitMembers(ctx, 1); err != nil {
		return err
	}
	reportValue("seen", 1)
	<-stop
	return nil
}
