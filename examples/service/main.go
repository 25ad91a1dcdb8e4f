// Command service handles requests until it receives SIGINT or SIGTERM, and then finishes those that it has
// accepted. Start as many processes as you like: each request goes to one of them.
// A process also handles the messages that are sent to its PID.
//
//	go run ./examples/service &
//	fabric-node anycast -k shop greet Ada
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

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
func serve(ctx context.Context, cfg fabric.Config, handle func(context.Context, *fabric.Message) ([]byte, error)) (err error) {
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	log.Printf("%s serves greet", node.PID())
	defer func() { err = cmp.Or(drain(ctx, node), err) }()

	// A signal does not cancel the handlers, but an error of Serve or Handle ends the program.
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	go func() { fail(node.Serve(context.WithoutCancel(ctx), "greet", 8, handle)) }()
	go func() { fail(node.Handle(context.WithoutCancel(ctx), 8, handle)) }()
	<-ctx.Done()
	return context.Cause(ctx)
}

// drain finishes the messages that the node has accepted, ends its handlers, and leaves. It fails
// only if some of them were not handled.
func drain(ctx context.Context, node *fabric.Node) error {
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	err := node.Drain(limited)
	var lost *fabric.DrainError
	if errors.As(err, &lost) && lost.Unhandled > 0 {
		return err
	}
	if err != nil {
		log.Print(err)
	}
	return nil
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
