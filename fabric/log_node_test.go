package fabric_test

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/faultlog"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestCleanLeaveLogsNoError(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var left atomic.Value
		log := logHook(func(line string) {
			if strings.Contains(line, "msg=left") {
				left.Store(line)
			}
		})
		n := join(t, s, "a", func(c *fabric.Config) { c.Logger = log.logger() })
		natstest.Check(t, n.Leave(t.Context()))

		const want = "msg=left pid=a\n"
		if got, _ := left.Load().(string); !strings.HasSuffix(got, want) {
			t.Errorf("logged %q, want a line that ends with %q", got, want)
		}
	})
}

func TestNodeWithoutLoggerLogsOnlyFaults(t *testing.T) {
	forOneAndThreeServers(t, func(t *testing.T, newConfig func(fabric.PID) fabric.Config) {
		var lines atomic.Int64
		defer slog.SetDefault(slog.Default())
		slog.SetDefault(logHook(func(string) { lines.Add(1) }).logger())

		a := natstest.Must(fabric.Join(within(t, time.Minute), newConfig("a")))(t)
		defer leave(t, a)
		b := natstest.Must(fabric.Join(within(t, time.Minute), newConfig("b")))(t)
		await(t, a, "a", "b")
		leave(t, b)
		if got := lines.Load(); got != 0 {
			t.Errorf("healthy nodes logged %d lines, want none", got)
		}

		mustSend(t, t.Context(), a, "nobody", nil)
		time.Sleep(time.Minute)
		if lines.Load() == 0 {
			t.Error("a message without a receiver was not logged")
		}
	})
}

// An overloaded inbox becomes full again after each message that the program takes.
func TestFullInboxIsLoggedAtALimitedRate(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var lines atomic.Int64
		log := logHook(func(line string) {
			if strings.Contains(line, "inbox full") {
				lines.Add(1)
			}
		})
		a, _, b := joinTwo(t, s, func(c *fabric.Config) {
			c.Inbox = fabric.Inbox{Messages: 1, OnFull: fabric.Reject}
			c.Logger = log.logger()
		})

		for i, awaitSummary := range []func(){
			func() { time.Sleep(faultlog.Interval) },
			func() { natstest.Check(t, b.Leave(t.Context())) },
		} {
			for range 3 * faultlog.MaxLines {
				for range 2 {
					mustSend(t, t.Context(), a, "b", nil)
					time.Sleep(time.Millisecond)
				}
				natstest.Must(b.Receive(t.Context()))(t)
			}
			awaitSummary()
			if got := lines.Swap(0); got != faultlog.MaxLines+1 {
				t.Errorf("overload %d logged %d lines, want %d and a summary", i, got, faultlog.MaxLines)
			}
		}
	})
}
