// Command httpstream serves HTTP between the members of a fabric, addressed by PID. The members need no open
// port and no route to each other: all bytes go through NATS.
//
//	go run ./examples/httpstream serve web-1 &
//	go run ./examples/httpstream get http://web-1/hello
//
// network.go builds a net.Listener and a dialer from byte streams, and conn.go a net.Conn. They work just as
// well for gRPC or any other protocol that runs over a net.Conn.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

// stopTimeout is how long running requests may take to finish when the program stops.
const stopTimeout = 15 * time.Second

func main() {
	if len(os.Args) != 3 || os.Args[1] != "serve" && os.Args[1] != "get" {
		log.Fatal("usage: httpstream serve PID, or httpstream get http://PID/PATH")
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(verb, arg string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg := fabric.Config{Cluster: "shop", Env: os.Getenv("FABRIC_ENV"), Login: login.Find}
	cfg.Inbox.OnFull = fabric.DropNewest // nothing reads the inbox, so senders must not wait for it
	if verb == "serve" {
		cfg.PID = fabric.PID(arg)
	}
	node, err := fabric.Join(ctx, cfg) // not Passive: a client must receive the stream with the responses
	if err != nil {
		return err
	}
	if verb == "serve" {
		err = serve(ctx, newNetwork(node).Listen(), http.HandlerFunc(greet))
	} else {
		err = get(ctx, newNetwork(node), arg, os.Stdout)
	}
	// Drain waits for every open stream, so serve and get close their connections first.
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	return errors.Join(err, node.Drain(limited))
}

func greet(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintf(w, "hello %s, you asked for %q\n", r.RemoteAddr, r.URL.Path)
}

// serve serves HTTP until ctx ends. It then finishes the running requests, and closes all connections.
func serve(ctx context.Context, l net.Listener, h http.Handler) error {
	srv := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute}
	failed := make(chan error, 1)
	go func() { failed <- srv.Serve(l) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	return srv.Shutdown(ctx)
}

// newClient returns an HTTP client for which the host of a URL is a PID.
func newClient(nw *network) *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: nw.DialContext}}
}

// get copies the body at url to w.
func get(ctx context.Context, nw *network, url string, w io.Writer) error {
	client := newClient(nw)
	defer client.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, res.Status)
	}
	_, err = io.Copy(w, res.Body)
	return err
}
