//go:build unix

package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// expectRefusal writes a line without an id, which must fail as wrong usage with this text.
func (p *pipeProcess) expectRefusal(want, format string, args ...any) {
	p.t.Helper()
	p.send(format, args...)
	got, _ := p.awaitLine(fields{"type": "result"})["error"].(map[string]any)
	if !has(got, fields{"code": exit.Usage}) || !strings.Contains(fmt.Sprint(got["message"]), want) {
		p.t.Errorf("%s: got the error %v, want code 2 and %q", fmt.Sprintf(format, args...), got, want)
	}
}

func TestPipeChoosesNoGroupAndNoBarrier(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	ordersAt(t, s)
	p := startPipe(t, s.URL())

	p.expectRefusal(`continue its work with "group":"ORDERS"`, `{"op":"consume","stream":"ORDERS","key_token":2}`)
	p.expectRefusal(`"group" is empty`, `{"op":"consume","stream":"ORDERS","group":"","key_token":2}`)
	p.expectRefusal(`"group" is empty`, `{"op":"join","group":"","barrier":"off"}`)
	p.expectRefusal(`add "barrier":"epoch"`, `{"op":"join","group":"crawl"}`)
	p.expectRefusal(`add "barrier":"epoch"`, `{"op":"join","group":"crawl","barrier":""}`)

	// A change of workers keeps the barrier, and a watcher has no work.
	p.sendAndAwaitResult(`{"op":"join","id":1,"group":"crawl","barrier":"epoch"}`)
	p.sendAndAwaitResult(`{"op":"join","id":2,"group":"crawl","workers":2}`)
	startPipe(t, s.URL()).sendAndAwaitResult(`{"op":"join","id":1,"group":"crawl","workers":0}`)
}

// An empty error leaves the event open. It is neither a success nor a failure.
func TestPipeRefusesAnEmptyError(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	ordersAt(t, s, "ada first")
	p := startPipe(t, s.URL(), "-i", "a", "--mailbox")

	for line, answer := range map[string]string{
		`{"op":"consume","stream":"ORDERS","group":"bills","key_token":2}`: "done",
		`{"op":"send","to":"a","mode":"durable"}`:                          "done",
		`{"op":"request","to":"a"}`:                                        "reply",
	} {
		p.send("%s", line)
		re := p.awaitReplyID(fields{"type": "message"})
		p.expectRefusal(`"error" is empty`, `{"op":%q,"re":%d,"error":""}`, answer, re)
		p.sendAndAwaitResult(`{"op":%q,"id":1,"re":%d,"error":null}`, answer, re)
	}
}

func TestPipeConfirmsHandledAfterTheProgramsAnswer(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	sender := joinShop(t, url, "sender")

	for pid, flags := range map[string][]string{"loop": nil, "limited": {"--at-once", "1"}} {
		p := startPipe(t, url, append(flags, "-i", pid)...)
		send := func() <-chan error {
			return natstest.Go(func() error {
				return sender.SendMsg(t.Context(), &fabric.Message{To: fabric.PID(pid), Mode: fabric.Acked, Ack: fabric.Handled})
			})
		}

		for answer, wantErr := range map[string]bool{
			`"op":"done"`: false, `"op":"done","error":"no stock"`: true,
			`"op":"reply","data":"x"`: false, `"op":"reply","error":"no stock"`: true,
		} {
			sent := send()
			re := p.awaitReplyID(fields{"type": "message"})
			select {
			case err := <-sent:
				t.Fatalf("%s: the sender got %v before the program answered", pid, err)
			case <-time.After(50 * time.Millisecond):
			}

			p.sendAndAwaitResult(`{%s,"id":1,"re":%d}`, answer, re)
			if err := natstest.Await(t, "the send", sent); (err != nil) != wantErr {
				t.Errorf("%s, %s: the sender got %v, want an error: %t", pid, answer, err, wantErr)
			}
		}

		// A program that exits has not handled the message.
		sent := send()
		p.awaitReplyID(fields{"type": "message"})
		p.in.Close()
		if err := natstest.Await(t, "the send", sent); err == nil {
			t.Errorf("%s: the sender got a success from a program that has exited", pid)
		}
	}
}
