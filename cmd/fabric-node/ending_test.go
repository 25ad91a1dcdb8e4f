//go:build unix

package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const reliableSend = `{"op":"send","to":"away","mode":"reliable"}`

// joinAndSever joins the member "away", whose connection is refused until the proxy is healed.
func joinAndSever(t *testing.T, url string) (*fabric.Node, *natstest.Proxy) {
	t.Helper()
	longLease := func(c *fabric.Config) { c.Lease = time.Minute }
	joinShop(t, url, "coordinator", longLease)
	proxy := natstest.NewProxy(t, strings.TrimPrefix(url, "nats://"), 1)
	node := joinShop(t, "nats://"+proxy.Addr(), "away", longLease)
	proxy.Sever()
	return node, proxy
}

// sendReliably returns when the pipe has accepted count messages for "away".
func (p *pipeProcess) sendReliably(count int) {
	p.t.Helper()
	for range count {
		p.sendAndAwaitResult(`{"op":"send","id":1,"to":"away","mode":"reliable"}`)
	}
}

// However a command ends, each message in flight arrives or is counted in a report. Package fabric
// has the same table for Leave, Drain and the adapters.
func TestEndingWithMessagesInFlight(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	const count, report = 3, "3 of the last messages may not have arrived"
	for name, row := range map[string]struct {
		sendAndEnd func(t *testing.T, url, timeout string) *proc
		code       int // if messages are left
	}{
		"end of input": {sendAndEnd: func(t *testing.T, url, timeout string) *proc {
			p := startPipe(t, url, "--timeout", timeout)
			p.sendReliably(count)
			p.in.Close()
			return p.proc
		}},
		"signal": {sendAndEnd: func(t *testing.T, url, timeout string) *proc {
			p := startPipe(t, url, "--timeout", timeout)
			p.sendReliably(count)
			natstest.Check(t, p.Process.Signal(syscall.SIGTERM))
			return p.proc
		}},
		"parent exits": {sendAndEnd: func(t *testing.T, url, timeout string) *proc {
			p := startPipe(t, url, "--timeout", timeout)
			p.sendReliably(count)
			p.out.Close()
			p.in.Close()
			return p.proc
		}},
		"child exits": {sendAndEnd: func(t *testing.T, url, timeout string) *proc {
			return pipeAt(t, url, "--timeout", timeout, "--", "printf", strings.Repeat(reliableSend+"\n", count)).start()
		}},
		"send": {code: exit.Timeout, sendAndEnd: func(t *testing.T, url, timeout string) *proc {
			return command(t, "send", "away", "x", "--count", fmt.Sprint(count), "--mode", "reliable",
				"--timeout", timeout, "-s", url, "-k", "shop").start()
		}},
	} {
		t.Run(name+"/receiver reconnects", func(t *testing.T) {
			t.Parallel()
			url := natstest.Start(t).URL()
			receiver, proxy := joinAndSever(t, url)
			p := row.sendAndEnd(t, url, "1m")
			time.Sleep(time.Second) // the length of the outage
			proxy.Heal()

			p.exits(exit.OK)
			for range count {
				natstest.Must(receiver.Receive(natstest.Within(t, patience)))(t)
			}
			if got := p.log.String(); strings.Contains(got, "may not have arrived") {
				t.Errorf("stderr is %q, want no report", got)
			}
		})
		t.Run(name+"/receiver stays away", func(t *testing.T) {
			t.Parallel()
			url := natstest.Start(t).URL()
			_, proxy := joinAndSever(t, url)
			defer proxy.Heal()

			p := row.sendAndEnd(t, url, "3s")
			p.exits(row.code)
			contains(t, "stderr", p.log.String(), report)
		})
	}
}

// The message can only arrive after the handover, so a flush that came first would lose it.
func TestPipeHandsOverBeforeItFlushes(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	receiver, proxy := joinAndSever(t, url)
	first, next := startPipe(t, url, "--timeout", "1m"), startPipe(t, url)
	ask := func(p *pipeProcess) {
		p.sendAndAwaitResult(`{"op":"campaign","id":1,"name":"boss"}`)
		p.sendAndAwaitResult(`{"op":"acquire","id":1,"lock":"db"}`)
	}
	awaitGrants := func(p *pipeProcess) {
		p.awaitLine(fields{"type": "leading"})
		p.awaitLine(fields{"type": "acquired"})
	}
	ask(first)
	awaitGrants(first)
	ask(next)

	first.sendReliably(1)
	first.in.Close()
	awaitGrants(next)
	proxy.Heal()
	natstest.Must(receiver.Receive(natstest.Within(t, patience)))(t)
	first.exits(exit.OK)
}

func TestPipeFlushKeepsExitCodes(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	_, proxy := joinAndSever(t, url)
	t.Cleanup(proxy.Heal)

	t.Run("child waits for the end of its input", func(t *testing.T) {
		t.Parallel()
		script := `echo '` + reliableSend + `'; sleep 1; echo sent >&2; cat >&2`
		p := pipeAt(t, url, "--timeout", "1m", "--grace", "4s", "--", "sh", "-c", script).start()
		until(t, "sent", p.log.String)
		natstest.Check(t, p.Process.Signal(syscall.SIGTERM))
		p.exits(exit.OK)
		contains(t, "the child's input", p.log.String(), `"type":"undeliverable","to":"away"`, `"type":"left"`)
	})
	t.Run("parent reads no events", func(t *testing.T) {
		t.Parallel()
		p := pipeAt(t, url, "--timeout", "2s")
		p.pipe(&p.Stdout)
		in := must(p.StdinPipe())
		p.start()
		// The results fit into a pipe of 64 KiB, but not together with the reports.
		for i := range 200 {
			must(fmt.Fprintf(in, `{"op":"send","id":"%0200d","to":"away","mode":"reliable"}`+"\n", i))
		}
		in.Close()
		p.exits(exit.OK)
	})
}
