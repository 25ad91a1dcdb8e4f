// Command gateway holds users' event streams on several replicas. A message that is posted to any
// replica reaches its user on whichever one holds them.
//
//	go run ./examples/gateway gw-1 localhost:8081 &
//	go run ./examples/gateway gw-2 localhost:8082 &
//	curl -N localhost:8081/users/ada &           # ada's stream of server-sent events
//	curl -d hello localhost:8082/users/ada       # to ada; status 404 if she is offline
//	curl -d 'good night' localhost:8082/users    # to everyone
//	curl localhost:8082/users                    # who is online
//
// No replica keeps a list of the others' users, because one lost update would leave it wrong.
// Instead, a replica joins a topic for each of its users, so NATS does the routing, and it is asked
// whenever somebody wants to know who is online. Nothing needs repair after a crash or an outage.
//
// Messages are not stored: a user misses those that are sent while they or their replica are
// disconnected. Nobody is authenticated, so put your own check in front of the handlers.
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

// run is one replica. When ctx is canceled, it ends the users' streams, so that they reconnect to
// another replica, and finishes the other requests.
func run(ctx context.Context, cfg fabric.Config, listener net.Listener) error {
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Leave(ctx)

	var parts sync.WaitGroup
	defer parts.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	g := &gateway{node: node, closing: ctx.Done(), streams: map[string][]chan []byte{}}
	server := &http.Server{Handler: g.routes(), ReadHeaderTimeout: clientTimeout}
	// One worker keeps the order. The last HTTP requests need this handler, so only Leave ends it.
	go func() { fail(node.Handle(context.WithoutCancel(ctx), 1, g.handle)) }()
	parts.Go(func() { fail(server.Serve(listener)) })
	<-ctx.Done()

	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	if err := server.Shutdown(limited); err != nil {
		return err
	}
	return context.Cause(ctx)
}
