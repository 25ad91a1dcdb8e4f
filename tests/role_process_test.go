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

// A part is what this program plays when a test starts it as another process.
type part struct {
	Role    string // one of roles
	URL     string
	PID     fabric.PID
	Lease   time.Duration // default fabric.DefaultLease
	Mailbox bool
	Count   int    // of messages
	Size    int    // of one, in bytes
	Rate    int    // of messages of mode Reliable, a second
	Lanes   int    // of messages of mode Acked: each has one under way
	History string // the file to write it to
}

// roles are what parts play. stop is closed when the test wants the part to end.
var roles = map[string]func(ctx context.Context, n *fabric.Node, p part, stop <-chan struct{}) error{
	"large-sender":   sendLarge,
	"large-receiver": receiveLarge,
	"large-counter":  countLarge,
	"talker":         talk,
	"listener":       hear,
	"member":         stay,
}

const partVariable = "NATSFABRIC_TEST_PART"

const longestPart = 30 * time.Minute

func init() { asChild(partVariable, play) }

// play plays the part in text.
func play(text string) error {
	var p part
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), longestPart)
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
	say("joined", 1)
	err = roles[p.Role](ctx, n, p, stop)
	if n.Context().Err() == nil { // it may have drained, which leaves
		err = errors.Join(err, n.Leave(ctx))
	}
	return err
}

// say tells the test a value of this process.
func say(key string, value int) { fmt.Println(key, value) }

// An actor is a process that plays a part, and what it said last of each key.
type actor struct {
	*spawned
	part part
	said map[string]int
}

// enact starts this program again, to play p.
func enact(t testing.TB, p part) *actor {
	t.Helper()

	a := &actor{part: p, said: map[string]int{}}
	cmd := child(os.Args[0], partVariable, string(must(json.Marshal(p))))
	a.spawned = spawn(t, string(p.PID), cmd, func(line []byte) {
		var key string
		var value int
		if n, _ := fmt.Sscan(string(line), &key, &value); n == 2 {
			a.said[key] = value
		}
	})
	return a
}

// value is what the process said last of a key.
func (a *actor) value(key string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.said[key]
}

// await waits until ok accepts what the process says of a key.
func (a *actor) await(key string, ok func(int) bool) (value int) {
	a.t.Helper()
	a.until("other "+key, func() bool { value = a.said[key]; return ok(value) })
	return value
}

// atLeast accepts values from n.
func atLeast(n int) func(int) bool { return func(v int) bool { return v >= n } }

// stay is the role of a member that does nothing. It says when it is in its own view.
func stay(ctx context.Context, n *fabric.Node, _ part, stop <-chan struct{}) error {
	if _, err := n.AwaitMembers(ctx, 1); err != nil {
		return err
	}
	say("seen", 1)
	<-stop
	return nil
}
