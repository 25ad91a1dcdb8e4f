package fabric_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// captureLines returns a setting that keeps a node's log lines with text, and their reader.
func captureLines(text string) (func(*fabric.Config), func() []string) {
	var mu sync.Mutex // guards lines
	var lines []string
	log := logHook(func(line string) {
		mu.Lock()
		defer mu.Unlock()
		if strings.Contains(line, text) {
			lines = append(lines, strings.TrimSpace(line))
		}
	})
	return func(c *fabric.Config) { c.Logger = log.logger() }, func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(lines)
	}
}

func checkLineEndings(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, strings.HasSuffix) {
		t.Errorf("logged %q, want lines that end with %q", got, want)
	}
}

// handlerTaking returns a handler that needs d for each message, unless it is canceled.
func handlerTaking(d time.Duration) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
		return nil, nil
	}
}

// requestInVain sends b count requests for key, each with a timeout of a second.
func requestInVain(t *testing.T, from *fabric.Node, key string, count int) {
	for range count {
		from.RequestMsg(within(t, time.Second), &fabric.Message{To: "b", Type: key})
	}
}

func TestHungHandlersAreReported(t *testing.T) {
	natstest.Medium(t)
	hang := handlerTaking(time.Hour)
	for name, row := range map[string]struct {
		play func(t *testing.T, a, b *fabric.Node)
		want []string
	}{
		"Handle": {want: []string{"queue=inbox"}, play: func(t *testing.T, a, b *fabric.Node) {
			go b.Handle(t.Context(), 1, hang)
			requestInVain(t, a, "", 4)
		}},
		"Serve": {want: []string{"service=stock"}, play: func(t *testing.T, a, b *fabric.Node) {
			go b.Serve(t.Context(), "stock", 1, hang)
			time.Sleep(time.Second)
			for range 4 {
				a.Anycast(within(t, time.Second), "stock", nil)
			}
		}},
		"OnRequest": {want: []string{`group=carts key="cart 7"`}, play: func(t *testing.T, _, b *fabric.Node) {
			g := natstest.Must(balance.Join(t.Context(), b, balance.Config{Group: "carts", Partitions: 2, OnRequest: hang}))(t)
			for range 8 {
				g.Request(within(t, time.Second), "cart 7", nil)
			}
		}},
		"two keys": {want: []string{"queue=inbox key=x", "queue=inbox key=y"}, play: func(t *testing.T, a, b *fabric.Node) {
			go b.HandleByKey(t.Context(), 3, keyIsType, hang)
			requestInVain(t, a, "x", 8)
			requestInVain(t, a, "y", 4)
		}},
		"a swept key": {want: []string{"queue=inbox key=x"}, play: func(t *testing.T, _, b *fabric.Node) {
			go b.HandleByKey(t.Context(), 2, keyIsType, hang)
			for range 1 + backlogRequests {
				requestLarge(t, b, "x", time.Second)
			}
		}},
		"a swept key that is only slow": {play: func(t *testing.T, _, b *fabric.Node) {
			go b.HandleByKey(t.Context(), 2, keyIsType, handlerTaking(30*time.Second))
			for range backlogRequests / 2 {
				requestLarge(t, b, "x", time.Hour)
				requestLarge(t, b, "x", time.Second)
			}
			requestLarge(t, b, "x", time.Second)
		}},
		"two stray requests": {play: func(t *testing.T, a, b *fabric.Node) {
			go b.Handle(t.Context(), 1, hang)
			requestInVain(t, a, "", 3)
		}},
		"no handler": {play: func(t *testing.T, a, _ *fabric.Node) { requestInVain(t, a, "", 4) }},
		"Gather and one-way messages": {play: func(t *testing.T, a, b *fabric.Node) {
			go b.Handle(t.Context(), 1, hang)
			synctest.Wait()
			for range 4 {
				a.SendMsg(within(t, time.Second), &fabric.Message{To: "b", Mode: fabric.Acked, Ack: fabric.Handled})
				for range a.Gather(within(t, time.Second), fabric.Query{}, nil) {
				}
			}
		}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			capture, lines := captureLines("middleware.Awaited")
			a, _, b := joinTwo(t, s, capture)
			row.play(t, a, b)

			time.Sleep(45 * time.Second)
			checkLineEndings(t, lines())
			time.Sleep(45 * time.Second)
			checkLineEndings(t, lines(), row.want...)
		})
	}
}

func TestHungHandlerIsReportedAgainAfterItRecovered(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		capture, lines := captureLines("level=WARN")
		b := join(t, s, "b", capture)
		go b.Handle(t.Context(), 1, handlerTaking(80*time.Second))
		for range 2 {
			requestInVain(t, b, "", 4)
			time.Sleep(80 * time.Second)
		}
		checkLineEndings(t, lines(), "queue=inbox", "queue=inbox")
	})
}
