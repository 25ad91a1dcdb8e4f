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
)

// A roleConfig is what this program plays when a test starts it as another process.
type roleConfig struct {
	Role        string // one of roles
	URL         string
	PID         fabric.PID
	Lease       time.Duration // default fabric.DefaultLease
	Mailbox     bool
	Count       int    // of messages
	Size        int    // of one, in bytes
	Rate        int    // of messages of mode Reliable, a second
	SyncSenders int    // of messages of mode Acked: each has one under way
	JournalPath string // the file to write it to
}

// roles are what parts play. stop is closed when the test wants the part to end.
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

func init() { asChild(roleEnv, runRole) }

// runRole plays the part in text.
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

// reportValue tells the test a value of this process.
func reportValue(key string, value int) { fmt.Println(key, value) }

// A roleProcess is a process that plays a part, and what it said last of each key.
type roleProcess struct {
	*childProcess
	cfg      roleConfig
	reported map[string]int
}

// startRole starts this program again, to play p.
func startRole(t testing.TB, p roleConfig) *roleProcess {
	t.Helper()

	a := &roleProcess{cfg: p, reported: map[string]int{}}
	cmd := childCommand(os.Args[0], roleEnv, string(must(json.Marshal(p))))
	a.childProcess = spawn(t, string(p.PID), cmd, func(line []byte) {
		var key string
		var value int
		if n, _ := fmt.Sscan(string(line), &key, &value); n == 2 {
			a.reported[key] = value
		}
	})
	return a
}

// value is what the process said last of a key.
func (a *roleProcess) value(key string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.reported[key]
}

// await waits until ok accepts what the process says of a key.
func (a *roleProcess) await(key string, ok func(int) bool) (value int) {
	a.t.Helper()
	a.until("other "+key, func() bool { value = a.reported[key]; return ok(value) })
	return value
}

// atLeast accepts values from n.
func atLeast(n int) func(int) bool { return func(v int) bool { return v >= n } }

// runIdleMember is the role of a member that does nothing. It says when it is in its own view.
func runIdleMember(ctx context.Context, n *fabric.Node, _ roleConfig, stop <-chan struct{}) error {
	if _, err := n.AwaitMembers(ctx, 1); err != nil {
		return err
	}
	reportValue("seen", 1)
	<-stop
	return nil
}
