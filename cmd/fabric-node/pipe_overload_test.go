//go:build unix

package main

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A program that handles one request after the other gets the next one when it has answered, and none whose sender has
// given up meanwhile.
func TestPipeLimitsRequestsInFlight(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for _, service := range []string{"", "greet"} {
		url := natstest.Start(t).URL()
		p := startPipe(t, url, "-i", "w", "--at-once", "1")
		n := joinShop(t, url, "a")
		natstest.Must(n.AwaitMembers(natstest.Within(t, patience), 2))(t)
		if service != "" {
			p.sendAndAwaitResult(`{"op":"serve","id":1,"service":"greet"}`)
		}
		ask := func(data string, wait time.Duration) <-chan error {
			return natstest.Go(func() (err error) {
				if service == "" {
					_, err = n.Request(natstest.Within(t, wait), "w", []byte(data))
				} else {
					_, err = n.Anycast(natstest.Within(t, wait), service, []byte(data))
				}
				return err
			})
		}
		for known := service == ""; !known; { // until the server knows
			result := ask("begin", patience)
			select {
			case err := <-result:
				if !errors.Is(err, fabric.ErrNoReceiver) {
					t.Fatal(err)
				}
			case m := <-p.lines:
				p.send(`{"op":"reply","re":%v}`, m["re"])
				known = <-result == nil
			}
		}
		first := ask("first", patience)
		re := p.awaitReplyID(fields{"type": "message", "data": "first"})
		var late []<-chan error
		for range 5 {
			late = append(late, ask("late", 300*time.Millisecond))
		}
		for _, result := range late {
			if err := <-result; err == nil {
				t.Error("a request was answered that the program has not got")
			}
		}
		time.Sleep(time.Second) // the member learns a little later of the requests, and counts from then
		second := ask("second", patience)
		p.send(`{"op":"reply","re":%d}`, re)
		got := p.awaitLine(fields{"type": "message"})
		if got["data"] != "second" {
			t.Errorf("service %q: after the first answer the program gets %v", service, got)
		}
		p.send(`{"op":"reply","re":%v}`, got["re"])
		for _, result := range []<-chan error{first, second} {
			if err := <-result; err != nil {
				t.Errorf("service %q: %v", service, err)
			}
		}
	}
}

// The program ends while it has a durable message. That is no failure of the message.
func TestPipeExitReturnsDurableMessage(t *testing.T) {
	t.Parallel()
	url := natstest.Start(t).URL()
	a := startPipe(t, url, "-i", "a")
	for attempt := range 7 {
		b := startPipe(t, url, "-i", "b", "--mailbox", "--at-once", "1")
		if attempt == 0 {
			a.sendAndAwaitResult(`{"op":"send","id":1,"to":"b","mode":"durable","data":"job"}`)
		}
		b.awaitReplyID(fields{"type": "message", "data": "job"})
		b.in.Close()
		b.exits(exit.OK)
	}
}

// After SIGTERM, a request in flight gets at most --timeout to finish, even if its own timeout is longer.
func TestPipeTermEndsRequests(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	b := startPipe(t, url, "-i", "b")
	for pid, endInput := range map[string]bool{"open": false, "ended": true} {
		a := startPipe(t, url, "-i", pid, "--timeout", "2s")
		a.send(`{"op":"request","id":1,"to":"b","timeout_ms":9007199254740993}`)
		b.awaitLine(fields{"type": "message", "from": pid})
		if endInput {
			a.in.Close()
			a.awaitLine(fields{"type": "leaving"})
		}
		a.Process.Signal(syscall.SIGTERM)
		defer func() {
			if got := a.awaitLine(fields{"type": "result", "id": 1}); !strings.Contains(fmt.Sprint(got["error"]), "--timeout") {
				t.Errorf("with its input %s the request ends with %v, want an error that names --timeout", pid, got)
			}
			a.awaitLine(fields{"type": "left"})
		}()
	}
}
