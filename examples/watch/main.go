// Command watch reports who joins and leaves a fabric on an existing NATS cluster. A context of the nats
// command has the addresses and the credentials.
//
//	nats context add prod --server nats://a,nats://b,nats://c --creds web.creds
//	go run ./examples/watch prod shop
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: watch CONTEXT FABRIC")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := watch(ctx, os.Args[1], os.Args[2], os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// watch prints the current members, and then each change, until ctx is canceled.
func watch(ctx context.Context, nats, cluster string, w io.Writer) error {
	node, err := fabric.Join(ctx, fabric.Config{
		Cluster: cluster,
		Env:     os.Getenv("FABRIC_ENV"),
		Login:   login.Context(nats),
		Role:    fabric.RoleObserver, // an observer is no member; it learns of the last member's exit up to 15 s late
	})
	if err != nil {
		return err
	}
	defer node.Leave(ctx)
	for c, err := range node.Changes(ctx) {
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		case c.Kind == fabric.Synced:
			fmt.Fprintln(w, "these were all")
		case c.Kind == fabric.Failed:
			fmt.Fprintf(w, "%s has failed: %v\n", c.Member.PID, c.Reason)
		default:
			fmt.Fprintf(w, "%s: %v, on %s %v\n", c.Member.PID, c.Kind, c.Member.Host, c.Member.Meta)
		}
	}
	return nil
}
