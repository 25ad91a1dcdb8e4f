package main

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// answering joins a member web-1 to the fabric c, and has it handle messages with f until the test ends.
func answering(t *testing.T, url string, f func(context.Context, *fabric.Message) ([]byte, error)) *fabric.Node {
	t.Helper()
	node, err := fabric.Join(t.Context(), fabric.Config{URL: url, Cluster: "c", PID: "web-1"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Leave(context.Background()) })
	go func() { _ = node.Handle(t.Context(), 1, f) }()
	return node
}

// A large message that takes longer than --timeout arrives, and the command says how far it is.
func TestSendOverANarrowLink(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t)
	way := natstest.NewProxy(t, strings.TrimPrefix(s.URL(), "nats://"), 1)
	way.Rate(1e6)
	data := bytes.Repeat([]byte("x"), 6e6)
	got := make(chan int, 2)
	answering(t, s.URL(), func(_ context.Context, m *fabric.Message) ([]byte, error) { got <- len(m.Data); return nil, nil })
	for _, command := range []string{"send", "request"} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			var out, errs output
			code := run(t.Context(), []string{command, "web-1", "-", "-k", "c", "-s", "nats://" + way.Addr(), "--timeout", "5s"}, bytes.NewReader(data), &out, &errs)
			if code != 0 || !strings.Contains(errs.String(), " so far") {
				t.Fatalf("exit code %d, want 0 and a line about the progress:\n%s", code, errs.String())
			}
			if n := <-got; n != len(data) {
				t.Errorf("%d bytes arrived, want %d", n, len(data))
			}
		})
	}
}

type teaOrder struct{ Item string }

func (teaOrder) FabricType() string { return "shop.Order" }

// A typed.Mux names its types, and --type reaches their handlers.
func TestRequestWithType(t *testing.T) {
	s := natstest.Start(t)
	mux := typed.NewMux(typed.Config{})
	if err := typed.HandleCall(mux, func(_ context.Context, m *typed.Message[teaOrder]) (string, error) { return "one " + m.Value.Item, nil }); err != nil {
		t.Fatal(err)
	}
	node := answering(t, s.URL(), mux.Serve)
	go func() { _ = node.Serve(t.Context(), "stock", 1, mux.Serve) }()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for err := fabric.ErrNoReceiver; errors.Is(err, fabric.ErrNoReceiver); {
		_, err = node.Anycast(ctx, "stock", nil)
	}
	for _, to := range []string{"request web-1", "anycast stock"} {
		args := append(strings.Fields(to), `{"Item": "tea"}`, "-s", s.URL(), "-k", "c")
		for _, wrong := range [][]string{nil, {"--type", "Order"}} {
			if code, _, errs := runCLI(t, append(args, wrong...)...); code != exit.Failed || !strings.Contains(errs, "take shop.Order") || !strings.Contains(errs, "--type") {
				t.Errorf("%s %q: exit code %d, want %d, the types and the flag:\n%s", to, wrong, code, exit.Failed, errs)
			}
		}
		if code, out, errs := runCLI(t, append(args, "--type", "shop.Order")...); code != 0 || out != `"one tea"` {
			t.Errorf("%s with its type: exit code %d, %q\n%s", to, code, out, errs)
		}
	}
}
