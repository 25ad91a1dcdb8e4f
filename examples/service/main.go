// Command service handles requests until it receives SIGINT or SIGTERM, and then finishes those that it has
// accepted. Start as many processes as you like: each request goes to one of them.
//
//	go run ./examples/service &
//	fabric-node anycast -k shop greet Ada
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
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
	cfg := fabric.Config{Cluster: "shop", Env: os.Getenv("FABRIC_ENV"), Login: login.Find, Logger: slog.Default()}
	cfg.Inbox.OnFull = fabric.DropNewest // nothing reads the inbox, so senders must not wait for it
	if err := serve(ctx, cfg, greet); err != nil {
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
	lasting := context.WithoutCancel(ctx) // the handlers continue while the node drains
	served := make(chan error, 1)
	go func() { served <- node.Serve(lasting, "greet", 8, handle) }()
	select {
	case err = <-served:
	case <-ctx.Done():
	}
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	return errors.Join(err, node.Drain(limited)) // Drain stops new requests, waits for the accepted ones, and ends Serve
}

// greet handles one request.
func greet(_ context.Context, m *fabric.Message) ([]byte, error) {
	time.Sleep(100 * time.Millisecond) // the work
	return fmt.Appendf(nil, "hello %s", m.Data), nil
}
