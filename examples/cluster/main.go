// Command cluster is a service whose three replicas each embed a NATS server, so there is nothing
// else to run. The leader counts once a second. If its host fails, another replica continues.
//
//	fabric-node server init secrets a:4222,b:4222,c:4222   # once; then, on each host:
//	cluster -credentials secrets/server.json -routes a:6222,b:6222,c:6222 -store /var/lib/shop
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status/probe"
)

func main() {
	var cfg embedded.Config
	flag.StringVar(&cfg.Credentials, "credentials", "", "the server.json of fabric-node server init")
	flag.StringVar(&cfg.StoreDir, "store", "", "a directory that outlasts this process")
	flag.StringVar(&cfg.Name, "name", "", "the server's name (default the one in the store, or host and port)")
	flag.StringVar(&cfg.Addr, "addr", "", "the address for clients, if the replicas share a host")
	flag.StringVar(&cfg.Listen, "listen", "", "this replica's route, if the replicas share a host")
	routes := flag.String("routes", "", "HOST:PORT of all three replicas, separated by commas")
	httpAddr := flag.String("http", ":8223", "the address of /livez?hung=fail and /readyz")
	flag.Parse()
	if cfg.Credentials == "" || cfg.StoreDir == "" || *routes == "" {
		log.Fatal("-credentials, -routes and -store are required")
	}
	cfg.Routes = strings.Split(*routes, ",")
	cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, cfg, *httpAddr); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

// run is one replica. It leaves the fabric before it stops its server.
func run(ctx context.Context, cfg embedded.Config, httpAddr string) error {
	// The probes respond while the server recovers its store, and waits for the other replicas.
	listener, err := net.Listen("tcp", httpAddr)
	if err != nil {
		return err
	}
	probes := &probe.Process{}
	web := &http.Server{Handler: probes, ReadHeaderTimeout: 5 * time.Second}
	defer web.Close()
	go func() {
		if err := web.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Print(err)
		}
	}()

	srv, err := embedded.Start(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() {
		if err := srv.Shutdown(ctx); err != nil {
			log.Print(err)
		}
	}()

	if err := srv.AwaitCluster(ctx); err != nil {
		return err
	}
	node, err := fabric.Join(ctx, fabric.Config{
		Cluster: "shop",
		Env:     os.Getenv("FABRIC_ENV"),
		NATS:    []nats.Option{nats.InProcessServer(srv)},
		Logger:  cfg.Logger,
		Inbox:   fabric.Inbox{Off: true}, // this program receives no messages
	})
	if err != nil {
		return err
	}
	defer node.Leave(ctx)
	probes.SetNode(ctx, node)

	e, err := election.New(node, election.Config{Name: "counter", Service: true})
	if err != nil {
		return err
	}
	return e.Lead(ctx, count)
}

// count is the leader's work. It retries after an error, because a replica that exits takes its
// server along, and the error may mean that another server is already down.
func count(ctx context.Context, term *election.Term) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		if n, err := increment(ctx, term); err == nil {
			log.Printf("count %d in term %d", n, term.Number())
		} else if ctx.Err() == nil {
			log.Print(err)
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

func increment(ctx context.Context, term *election.Term) (int, error) {
	saved, err := term.Get(ctx, "count")
	if err != nil {
		return 0, err
	}
	n, _ := strconv.Atoi(string(saved)) // 0 the first time
	return n + 1, term.Put(ctx, "count", []byte(strconv.Itoa(n+1)))
}
