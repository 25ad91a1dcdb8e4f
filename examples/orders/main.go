// Command orders is a whole service, meant to run as several replicas. It keeps orders in PostgreSQL, and has three parts:
//
//   - An HTTP API changes an order under that order's lock (http.go).
//   - A consumer group applies each payment event once (payments.go).
//   - A periodic sweep, on one replica at a time, expires unpaid orders (sweep.go).
//
// With a NATS server and an empty database, run these commands in this directory:
//
//	export DATABASE_URL=postgres://localhost/shop
//	go build && ./orders -init                            # once: creates the table and the stream
//	for n in 1 2 3; do ./orders -pid orders-$n -addr localhost:808$n & done
//	curl -X POST localhost:8081/orders                    # creates order 1, with one item
//	curl -X POST localhost:8082/orders/1/items            # adds another
//	nats pub payments.1 '{"id":"p-17","cents":1000}'      # pays for both
//	curl localhost:8083/orders/1
//
// The guide "Run it in a service", in docs/service.md, explains main and run.
package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/lock"
)

func main() {
	slog.SetDefault(slog.New(slog.NewJSONHandler(os.Stderr, nil)))
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process

	// After a signal, the parts return the context's cause. Any other error is a failure.
	if err := openAndRun(ctx, parseFlags()); err != nil && !errors.Is(err, context.Cause(ctx)) {
		slog.Error("orders has failed", "err", err)
		os.Exit(1)
	}
}

// openAndRun opens the database and the HTTP port, and calls run. Tests call run with substitutes for both.
func openAndRun(ctx context.Context, cfg config) error {
	db, err := openPostgres(ctx, cfg.databaseURL)
	if err != nil {
		return err
	}
	defer db.close()
	if cfg.initOnly {
		return errors.Join(db.createTable(ctx), createPaymentStream(ctx, cfg.fabric))
	}
	listener, err := net.Listen("tcp", cfg.addr)
	if err != nil {
		return err
	}
	defer listener.Close()
	return run(ctx, cfg, db, listener)
}

// run runs the service until ctx is canceled or one of its parts fails. It then waits until all parts have finished
// their work in flight, leaves the fabric, and returns the first error.
func run(ctx context.Context, cfg config, db store, listener net.Listener) error {
	node, err := fabric.Join(ctx, cfg.fabric)
	if err != nil {
		return err
	}
	defer node.Leave(ctx)

	locks, err := lock.New(node, lock.Config{})
	if err != nil {
		return err
	}
	sweeps, err := election.New(node, election.Config{Name: "sweep"})
	if err != nil {
		return err
	}
	payments, err := consume.Join(ctx, node, paymentGroup)
	if err != nil {
		return err
	}
	s := &service{db: db, locks: locks}

	parts, ctx := errgroup.WithContext(ctx)
	parts.Go(func() error { return serveHTTP(ctx, listener, s.routes(ctx, node), cfg.shutdownDelay) })
	parts.Go(func() error { return payments.Handle(ctx, s.applyPayment) })
	parts.Go(func() error { return sweeps.Each(ctx, election.Every(cfg.sweepInterval), s.sweep) })
	return parts.Wait()
}
