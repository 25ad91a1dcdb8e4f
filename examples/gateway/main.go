// Command gateway holds users' streams of server-sent events on several replicas. A message that is
// posted to any replica reaches its user once and in order, even across a deploy or a crash.
//
//	go run ./examples/gateway gw-1 localhost:8081 &
//	go run ./examples/gateway gw-2 localhost:8082 &
//	curl -N localhost:8081/users/ada &                       # ada's events
//	curl -d hello localhost:8082/users/ada                   # to ada
//	curl -d 'good night' localhost:8082/users                # to everyone
//	curl localhost:8082/users                                # who is online
//	curl -N -H "Last-Event-ID: $id" localhost:8082/users/ada # what ada got after the event $id
//
// A client that reconnects needs the messages of its absence, which neither a topic nor a broadcast
// keeps. So messages go to a JetStream stream, which every replica reads. An event's ID names the
// stream's creation and the message's sequence number, so a client can resume on any replica with
// the header Last-Event-ID, as a browser's EventSource does. A client that has been away for more
// than 10,000 messages gets the event "missed". So do all clients if the stream is replaced, after
// which the replicas exit, and must be restarted. A poster that retries must repeat its header
// Idempotency-Key.
//
// No replica keeps a list of the others' users, because one lost update would leave it wrong.
// Instead, all replicas are asked whenever somebody wants to know who is online.
//
// Nobody is authenticated, so put your own check in front of the handlers.
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: gateway NAME HOST:PORT")
	}
	listener, err := net.Listen("tcp", os.Args[2])
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg := fabric.Config{
		Cluster: "chat", Env: os.Getenv("FABRIC_ENV"), PID: fabric.PID(os.Args[1]),
		Login: login.Find,
	}
	if err := run(ctx, cfg, listener); err != nil && !errors.Is(err, context.Cause(ctx)) {
		log.Fatal(err)
	}
}

// A gateway is one replica.
type gateway struct {
	node    *fabric.Node
	js      jetstream.JetStream
	closing <-chan struct{} // closed when the replica shuts down

	streamCreated int64 // in Unix nanoseconds; the first part of each event's ID
	history       history
	lastIDAtStart uint64 // new clients begin after this ID, even while the history is being loaded
	clients       clientSet
}

// run is one replica. When ctx is canceled, it ends the users' event streams, so that they
// reconnect to another replica, and finishes the other requests.
func run(ctx context.Context, cfg fabric.Config, listener net.Listener) error {
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Leave(ctx)

	js, err := node.JetStream(ctx)
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	stream, err := openStream(ctx, js)
	if err != nil {
		return err
	}

	var parts sync.WaitGroup
	defer parts.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	g := &gateway{
		node: node, js: js, closing: ctx.Done(),
		streamCreated: stream.CachedInfo().Created.UnixNano(),
		lastIDAtStart: stream.CachedInfo().State.LastSeq,
		clients:       clientSet{byUser: map[string][]chan struct{}{}},
	}
	server := &http.Server{Handler: g.routes(), ReadHeaderTimeout: clientTimeout}
	// The other replicas ask this one for as long as it is a member, so only Leave ends Handle.
	go func() { fail(node.Handle(context.WithoutCancel(ctx), 1, g.replyWithUsers)) }()
	parts.Go(func() { fail(g.followStream(ctx)) })
	parts.Go(func() { fail(g.watchStream(ctx)) })
	parts.Go(func() { fail(server.Serve(listener)) })
	<-ctx.Done()

	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	if err := server.Shutdown(limited); err != nil {
		return err
	}
	return context.Cause(ctx)
}
