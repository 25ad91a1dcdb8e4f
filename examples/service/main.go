// Command service handles requests until it receives SIGINT or SIGTERM, and then finishes those that it has
// accepted. Start as many processes as you like: each request goes to one of them.
// A process also handles broadcasts and the messages that are sent to its PID, until it leaves.
//
//	go run ./examples/service &
//	fabric-node anycast -k shop greet Ada
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg := fabric.Config{Cluster: "shop", Env: os.Getenv("FABRIC_ENV"), Login: login.Find}
	if err := serve(ctx, cfg, greet); err != nil && !errors.Is(err, context.Cause(ctx)) {
		log.Fatal(err)
	}
}

// serve handles requests until ctx is canceled, and then finishes those that have already arrived.
func serve(ctx context.Context, cfg fabric.Config, handle func(context.Context, *fabric.Message) ([]byte, error)) error {
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	log.Printf("%s serves greet", node.PID())
	defer node.Leave(ctx)

	// Only Leave ends Handle, so Handle runs outside the errgroup.
	running, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	go func() { fail(node.Handle(context.WithoutCancel(running), 8, handle)) }()

	parts, ctx := errgroup.WithContext(running)
	parts.Go(func() error { return node.Serve(ctx, "greet", 8, handle) })
	return parts.Wait()
}

// greet handles one request.
func greet(ctx context.Context, m *fabric.Message) ([]byte, error) {
	select {
	case <-time.After(100 * time.Millisecond): // the work, such as a database query under ctx
		log.Printf("greeted %q", m.Data)
		return fmt.Appendf(nil, "hello %s", m.Data), nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
