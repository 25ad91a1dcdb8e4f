//go:build unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/pipe"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const lastLinesReport = "of the program's last operations"

// startPipeWithChild is like startPipe, but pipe starts a script, which passes on the lines in both
// directions. When the test closes out, the script stops reading. When it closes in, the script
// closes its output and exits.
func startPipeWithChild(t *testing.T, url string, args ...string) *pipeProcess {
	t.Helper()
	const script = `exec 3<&0 </dev/null; cat <&3 >"$1" & exec 3<&-; cat "$2"; exec >&-; kill $! 2>/dev/null; wait`
	events, commands := filepath.Join(t.TempDir(), "events"), filepath.Join(t.TempDir(), "commands")
	natstest.Check(t, syscall.Mkfifo(events, 0o600))
	natstest.Check(t, syscall.Mkfifo(commands, 0o600))
	args = append(args, "--", "sh", "-c", script, "sh", events, commands)
	p := &pipeProcess{proc: pipeAt(t, url, args...).start(), lines: make(chan fields, 100)}

	open := func(name string, flag int) *os.File {
		opened := natstest.Go(func() *os.File { return must(os.OpenFile(name, flag, 0)) })
		file := natstest.AwaitWithin(t, patience, "the script's start", opened)
		t.Cleanup(func() { file.Close() })
		return file
	}
	out := open(events, os.O_RDONLY)
	p.out = out
	p.in = open(commands, os.O_WRONLY)
	p.readEvents(out)
	return p
}

var pipeStarters = map[string]func(*testing.T, string, ...string) *pipeProcess{
	"parent": startPipe,
	"child":  startPipeWithChild,
}

// A lastLinesCell is one combination of an operation and a way to end.
type lastLinesCell struct {
	t       *testing.T
	url     string
	name    string // of the program, and of its election, group, topic, service and stream
	program *pipeProcess
	peer    *pipeProcess // has the PID "peer", and sees the effects

	leads, hasIndex bool
	leaveFields     string // what leave names, if that is not the group
}

// expand replaces NAME in a line.
func (c *lastLinesCell) expand(line string) string { return strings.ReplaceAll(line, "NAME", c.name) }

func (c *lastLinesCell) do(p *pipeProcess, line string) {
	c.t.Helper()
	p.sendAndAwaitResult("%s", c.expand(line))
}

func (c *lastLinesCell) lead() {
	if !c.leads {
		c.do(c.program, `{"op":"campaign","id":0,"name":"NAME"}`)
		c.program.awaitLine(fields{"type": "leading"})
		c.leads = true
	}
}

func (c *lastLinesCell) holdIndex() {
	if !c.hasIndex {
		c.do(c.program, `{"op":"join","id":0,"group":"NAME","barrier":"index"}`)
		c.program.awaitLine(fields{"type": "work", "first": 0})
		c.hasIndex = true
	}
}

// threeLines returns three lines with these fields, whose data are NAME-1 to NAME-3.
func (c *lastLinesCell) threeLines(common string) string {
	var lines []string
	for n := 1; n <= 3; n++ {
		lines = append(lines, fmt.Sprintf(`{%s,"id":%d,"data":"NAME-%[2]d"}`, common, n))
	}
	return c.expand(strings.Join(lines, "\n"))
}

func (c *lastLinesCell) checkMessages() {
	for n := 1; n <= 3; n++ {
		got := c.peer.awaitLine(fields{"type": "message", "data": fmt.Sprint(c.name, "-", n)})
		if got["attempt"] != nil {
			c.peer.send(`{"op":"done","re":%v}`, got["re"])
		}
	}
}

// checkResult checks the peer's result with the id NAME.
func (c *lastLinesCell) checkResult(want string) {
	if got := c.peer.awaitLine(fields{"type": "result", "id": c.name}); got["data"] != want {
		c.t.Errorf("the peer got %v, want the data %q", got, want)
	}
}

// A lastOperation prepares a program's last lines. It returns them, and a check of their effect.
type lastOperation func(*lastLinesCell) (lines string, check func())

func lastMessages(common string) lastOperation {
	return func(c *lastLinesCell) (string, func()) { return c.threeLines(common), c.checkMessages }
}

func lastReply(c *lastLinesCell) (string, func()) {
	c.peer.send(`{"op":"request","id":%q,"to":%[1]q}`, c.name)
	re := c.program.awaitReplyID(fields{"type": "message"})
	return fmt.Sprintf(`{"op":"reply","re":%d,"data":"hello"}`, re), func() { c.checkResult("hello") }
}

func lastMailDone(c *lastLinesCell) (string, func()) {
	c.do(c.peer, `{"op":"send","id":0,"to":"NAME","mode":"durable","data":"first"}`)
	re := c.program.awaitReplyID(fields{"type": "message"})
	return fmt.Sprintf(`{"op":"done","re":%d}`, re), func() {
		c.do(c.peer, `{"op":"send","id":0,"to":"NAME","mode":"durable","data":"second"}`)
		next := startPipe(c.t, c.url, "-i", c.name, "--mailbox")
		defer next.exits(exit.OK)
		defer next.in.Close()
		if got := next.awaitLine(fields{"type": "message"}); got["data"] != "second" {
			c.t.Errorf("the successor got %v, want the second message", got)
		}
	}
}

var lastOperations = map[string]struct {
	prepare lastOperation
	flags   string
	sends   bool // nothing waits for the line, so a signal can arrive before it is read
}{
	"standard send": {sends: true, prepare: lastMessages(`"op":"send","to":"peer","mode":"standard"`)},
	"fast send":     {sends: true, prepare: lastMessages(`"op":"send","to":"peer","mode":"fast"`)},
	"reliable send": {sends: true, prepare: lastMessages(`"op":"send","to":"peer","mode":"reliable"`)},
	"acked send":    {sends: true, prepare: lastMessages(`"op":"send","to":"peer","mode":"acked"`)},
	"durable send":  {sends: true, prepare: lastMessages(`"op":"send","to":"peer","mode":"durable"`)},
	"broadcast":     {sends: true, prepare: lastMessages(`"op":"broadcast"`)},
	"publish":       {sends: true, prepare: lastMessages(`"op":"publish","topic":"news"`)},
	"request": {sends: true, prepare: func(c *lastLinesCell) (string, func()) {
		nc := natstest.Dial(c.t, c.url)
		arrived := make(chan struct{}, 1) // for the only request
		natstest.Subscribe(c.t, nc, c.expand("fab.shop.production.q.NAME.*"), func(m *nats.Msg) {
			m.Respond(nil)
			arrived <- struct{}{}
		})
		natstest.Flush(c.t, nc)
		return c.expand(`{"op":"request","id":1,"service":"NAME"}`), func() { natstest.Await(c.t, "the request", arrived) }
	}},
	"reply":             {prepare: lastReply},
	"limited reply":     {prepare: lastReply, flags: "--at-once 1"},
	"mail done":         {prepare: lastMailDone, flags: "--mailbox"},
	"limited mail done": {prepare: lastMailDone, flags: "--mailbox --at-once 1"},
	"service reply": {prepare: func(c *lastLinesCell) (string, func()) {
		c.leaveFields = `"service":"NAME"`
		c.do(c.program, `{"op":"serve","id":0,"service":"NAME"}`)
		c.peer.send(`{"op":"request","id":%q,"service":%[1]q}`, c.name)
		for limit := time.After(patience); ; {
			select {
			case got := <-c.peer.lines:
				if got["id"] == c.name { // the server did not know the service yet
					c.peer.send(`{"op":"request","id":%q,"service":%[1]q}`, c.name)
				}
			case got := <-c.program.lines:
				if got["type"] == "message" {
					return fmt.Sprintf(`{"op":"reply","re":%v,"data":"hello"}`, got["re"]), func() { c.checkResult("hello") }
				}
			case <-limit:
				c.t.Fatal("no request reached the service")
			}
		}
	}},
	"stream done": {prepare: func(c *lastLinesCell) (string, func()) {
		const consume = `{"op":"consume","id":0,"stream":"NAME","group":"bills-NAME","key_token":1}`
		c.leaveFields = `"stream":"NAME","group":"bills-NAME"`
		js := natstest.JetStream(c.t, natstest.Dial(c.t, c.url))
		natstest.CreateStream(c.t, js, jetstream.StreamConfig{Name: c.name})
		natstest.Must(js.Publish(c.t.Context(), c.name, []byte("first")))(c.t)
		c.do(c.program, consume)
		return fmt.Sprintf(`{"op":"done","re":%d}`, c.program.awaitReplyID(fields{"type": "message"})), func() {
			natstest.Must(js.Publish(c.t.Context(), c.name, []byte("second")))(c.t)
			c.do(c.peer, consume)
			if got := c.peer.awaitLine(fields{"type": "message", "stream": c.name}); got["data"] != "second" {
				c.t.Errorf("the successor got %v, want the second message", got)
			}
			c.do(c.peer, `{"op":"leave","id":0,`+c.leaveFields+`}`)
		}
	}},
	"leader put": {prepare: func(c *lastLinesCell) (string, func()) {
		c.lead()
		return c.threeLines(`"op":"put","name":"NAME","key":"cursor"`), func() {
			c.do(c.peer, `{"op":"campaign","id":0,"name":"NAME"}`)
			c.peer.awaitLine(fields{"type": "leading", "name": c.name})
			c.peer.send(`{"op":"get","id":%q,"name":%[1]q,"key":"cursor"}`, c.name)
			c.checkResult(c.name + "-3")
		}
	}},
	"index put": {prepare: func(c *lastLinesCell) (string, func()) {
		c.holdIndex()
		return c.threeLines(`"op":"put","group":"NAME","index":0,"key":"cursor"`), func() {
			c.do(c.peer, `{"op":"join","id":0,"group":"NAME","barrier":"index"}`)
			c.peer.send(`{"op":"get","id":%q,"group":%[1]q,"key":"cursor"}`, c.name)
			c.checkResult(c.name + "-3")
		}
	}},
}

// programEndings write the last lines, and end the program right after them.
var programEndings = map[string]func(c *lastLinesCell, lines string){
	"stopped": func(c *lastLinesCell, lines string) {
		if !c.hasIndex {
			c.lead()
		}
		natstest.Check(c.t, c.program.Process.Signal(syscall.SIGTERM))
		c.program.send("%s\n"+`{"op":"stopped","re":%d}`, lines, c.program.awaitReplyID(fields{"type": "stop"}))
		c.program.awaitLine(fields{"type": "left"})
	},
	"resign": func(c *lastLinesCell, lines string) {
		c.lead()
		c.program.send("%s\n"+`{"op":"resign","id":"end","name":%q}`, lines, c.name)
		c.program.awaitLine(fields{"id": "end", "error": nil})
	},
	"leave": func(c *lastLinesCell, lines string) {
		if c.leaveFields == "" {
			c.holdIndex()
			c.leaveFields = `"group":"NAME"`
		}
		c.program.send("%s\n"+`{"op":"leave","id":"end",%s}`, lines, c.expand(c.leaveFields))
		c.program.awaitLine(fields{"id": "end", "error": nil})
	},
	"closed output": func(c *lastLinesCell, lines string) {
		c.program.send("%s", lines)
		c.program.in.Close()
	},
	"closed input": func(c *lastLinesCell, lines string) {
		c.program.out.Close()
		for range 3 { // so that an event fails before the last lines are read
			c.program.send(`{"op":"members","id":0}`)
			time.Sleep(5 * time.Millisecond)
		}
		c.program.send("%s", lines)
	},
	"exit": func(c *lastLinesCell, lines string) {
		c.program.out.Close()
		c.program.send("%s", lines)
		c.program.in.Close()
	},
	"signal": func(c *lastLinesCell, lines string) {
		c.program.send("%s", lines)
		natstest.Check(c.t, c.program.Process.Signal(syscall.SIGTERM))
		if c.leads || c.hasIndex {
			c.program.send(`{"op":"stopped","re":%d}`, c.program.awaitReplyID(fields{"type": "stop"}))
		}
		c.program.awaitLine(fields{"type": "left"})
	},
}

// delayedURL returns the URL of a proxy that delays the traffic to the server at url.
func delayedURL(t *testing.T, url string, delay time.Duration) (string, *natstest.Proxy) {
	proxy := natstest.NewProxy(t, strings.TrimPrefix(url, "nats://"), 1)
	proxy.Delay(delay)
	return "nats://" + proxy.Addr(), proxy
}

// runLastLinesTable runs the cells with the given names, or all if there are none.
func runLastLinesTable(t *testing.T, url string, only ...string) {
	peer := startPipe(t, url, "-i", "peer", "--mailbox", "--ttl", "1m", "--timeout", "20s")
	peer.sendAndAwaitResult(`{"op":"join","id":0,"topic":"news"}`)
	programURL, _ := delayedURL(t, url, time.Millisecond)

	cells := 0
	for operationName, operation := range lastOperations {
		for ending, end := range programEndings {
			for form, start := range pipeStarters {
				name := operationName + "/" + ending + "/" + form
				if only != nil && !slices.Contains(only, name) {
					continue
				}
				cells++
				overtaken := operation.sends && ending == "signal"
				canceled := operationName == "request" && (ending == "exit" || ending == "closed input")

				t.Run(name, func(t *testing.T) {
					bounds := natstest.WatchTimeBounds(t)
					defer func(outer *testing.T) { peer.t = outer }(peer.t)
					peer.t = t
					c := &lastLinesCell{t: t, url: url, name: fmt.Sprint("cell", cells), peer: peer}
					c.program = start(t, programURL, strings.Fields(c.expand("-i NAME --ttl 1m --timeout 20s "+operation.flags))...)
					lines, check := operation.prepare(c)

					end(c, lines)
					c.program.in.Close()
					c.program.exits(exit.OK)

					if log := c.program.log.String(); !strings.Contains(log, lastLinesReport) {
						check()
					} else if !overtaken && !canceled {
						bounds.Missed("stderr is %q, want all lines to take effect", log)
					}
				})
			}
		}
	}
	if cells < len(only) {
		t.Errorf("found %d cells, want all of %q", cells, only)
	}
}

// However a program ends, each of its last lines takes effect, or stderr reports the loss.
func TestPipeLastLinesTable(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	runLastLinesTable(t, natstest.Start(t).URL())
}

func TestPipeLastLinesOnThreeServers(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	runLastLinesTable(t, natstest.StartCluster(t, 3).URLs()[0])
}

// These cells of the table cover each way in which the end could overtake a line.
func TestPipeFinishesLastLines(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	runLastLinesTable(t, natstest.Start(t).URL(), "leader put/stopped/child", "index put/leave/parent",
		"limited reply/closed output/parent", "durable send/closed input/parent")
}

// A backlog of puts delays neither the release nor the exit until --timeout, even if it is too long
// to be read, and its loss is reported.
func TestPipeReportsLostLastLines(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url, proxy := delayedURL(t, natstest.Start(t).URL(), 0)
	p := startPipe(t, url, "--ttl", "1m", "--timeout", "10m", "--grace", "400ms", "--quiet")
	p.send(`{"op":"campaign","name":"a"}`)
	p.awaitLine(fields{"type": "leading"})
	proxy.Delay(50 * time.Millisecond)

	p.out.Close()
	var backlog strings.Builder
	for id := range pipe.MaxCommandsInFlight + 1000 {
		fmt.Fprintf(&backlog, `{"op":"put","id":%d,"name":"a","key":"k"}`+"\n", id)
	}
	p.send("%s", &backlog)
	p.in.Close()
	p.exits(exit.Signal + int(syscall.SIGPIPE))
	contains(t, "stderr", p.log.String(), lastLinesReport)
}

// While the last send of a dead program waits, nobody can read what the member would acknowledge.
func TestPipeRejectsMessagesForADeadProgram(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	peer := startPipe(t, url, "-i", "peer", "--ttl", "1m")
	p := startPipe(t, url, "-i", "dead", "--ttl", "1m", "--timeout", "10m")
	nc := natstest.Dial(t, url)
	silent := natstest.Must(nc.SubscribeSync("fab.shop.production.u.silent.>"))(t)
	natstest.Flush(t, nc)
	p.send(`{"op":"send","to":"silent","mode":"acked"}`)
	natstest.Must(silent.NextMsg(patience))(t)

	p.out.Close()
	p.in.Close()
	natstest.Eventually(t, "a rejected message", func() bool {
		peer.send(`{"op":"send","id":1,"to":"dead","mode":"acked"}`)
		return peer.awaitLine(fields{"type": "result", "id": 1})["error"] != nil
	})
}

// While a pipe waits for its last request, nothing reads its inbox. Only a signal closes the inbox,
// because a script whose input has ended would otherwise fail the Acked broadcasts of others.
func TestPipeRejectsMessagesAfterASignal(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	for name, endsInput := range map[string]bool{"busy": false, "after the end of its input": true} {
		t.Run(name, func(t *testing.T) {
			url := natstest.Start(t).URL()
			peer := startPipe(t, url, "-i", "peer", "--ttl", "1m")
			p := startPipe(t, url, "-i", "stopping", "--ttl", "1m", "--timeout", "10m")
			sendAcked := func() (failure any) {
				peer.send(`{"op":"send","id":1,"to":"stopping","mode":"acked"}`)
				return peer.awaitLine(fields{"type": "result", "id": 1})["error"]
			}
			p.send(`{"op":"request","id":1,"to":"peer"}`)
			peer.awaitLine(fields{"type": "message"})

			if endsInput {
				p.in.Close()
				p.awaitLine(fields{"type": "leaving"})
			}
			for range 5 {
				if failure := sendAcked(); failure != nil {
					t.Fatalf("a message before the signal failed with %v, want no error", failure)
				}
			}

			natstest.Check(t, p.Process.Signal(syscall.SIGTERM))
			natstest.Eventually(t, "a rejected message", func() bool {
				return strings.Contains(fmt.Sprint(sendAcked()), "has stopped handling messages")
			})
		})
	}
}

// The senders of these messages have their confirmations, so a stop must not drop them.
func TestPipeDeliversWhatItHasConfirmed(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	for name, stop := range map[string]func(p *pipeProcess, re int){
		"signal": func(p *pipeProcess, re int) {
			natstest.Check(p.t, p.Process.Signal(syscall.SIGTERM))
			p.awaitLine(fields{"type": "leaving"})
			time.Sleep(100 * time.Millisecond) // the member has stopped receiving
			p.send(`{"op":"reply","re":%d}`, re)
		},
		"end of the input": func(p *pipeProcess, _ int) { p.in.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			url := natstest.Start(t).URL()
			peer := startPipe(t, url)
			p := startPipe(t, url, "-i", "busy", "--at-once", "1", "--timeout", "1m")
			peer.send(`{"op":"request","to":"busy"}`)
			re := p.awaitReplyID(fields{"type": "message"})
			for i := range 20 {
				peer.sendAndAwaitResult(`{"op":"send","id":1,"to":"busy","data":"%d"}`, i)
			}

			stop(p, re)
			for i := range 20 {
				p.awaitLine(fields{"type": "message", "data": fmt.Sprint(i)})
			}
			p.exits(exit.OK)
		})
	}
}

// A program may close its output and wait for the exit without reading its events.
func TestClosedPipeReleasesAllBeforeItsEventsAreRead(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	takeAll := func(p *pipeProcess) {
		p.send(`{"op":"acquire","lock":"order-7"}`)
		p.awaitLine(fields{"type": "acquired"})
		p.send(`{"op":"campaign","name":"billing"}`)
		p.awaitLine(fields{"type": "leading"})
		p.send(`{"op":"join","group":"crawl","barrier":"index"}`)
		p.awaitLine(fields{"type": "work", "first": 0, "total": 1})
	}
	closed := startPipe(t, url)
	takeAll(closed)

	// Each result repeats its id, so these overflow every buffer between pipe and the test.
	const lines = 8000
	for id := range lines {
		closed.send(`{"op":"valid","id":"%060d","name":"billing"}`, id)
	}
	natstest.Check(t, closed.in.Close())
	takeAll(startPipe(t, url))

	results := 0
	for event := range closed.lines {
		if event["type"] == "result" {
			results++
		}
	}
	if results != lines {
		t.Errorf("the late reader got %d results, want %d", results, lines)
	}
	closed.exits(exit.OK)
}
