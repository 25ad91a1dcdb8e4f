// Command cluster is a service in a single binary, with NATS inside. It keeps notes until they
// expire. It migrates its schema at the start (schema.go), and cleans up every minute (notes.go).
//
// On a laptop, it is one process:
//
//	go run ./examples/cluster -store data &
//	curl -X PUT -d 'buy milk' 'localhost:8080/notes/todo?for=1h'
//	curl localhost:8080/notes/todo
//	fabric-node job show -k shop cleanup
//
// On the three hosts a, b and c, it survives the loss of one:
//
//	fabric-node server init secrets a:4222,b:4222,c:4222   # once; then, on each host:
//	cluster -store /var/lib/shop -http :8080 \
//		-credentials secrets/server.json -routes a:6222,b:6222,c:6222
//
// Run no more replicas than routes: an extra one counts for the majority even after it is gone.
//
// Nobody is authenticated over HTTP, so put your own check in front of the handlers. To keep the
// notes of the one process, copy its store with "fabric-node server migrate".
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

// serverStopDelay is how long a replica keeps its server running after its node has left. If all
// replicas stop at once, the idle ones would otherwise take the majority away, and the busy one
// could not store its last step. It must cover that step, and every stop takes this much longer.
const serverStopDelay = 5 * time.Second

func main() {
	var cfg embedded.Config
	flag.StringVar(&cfg.Credentials, "credentials", "", "the server.json of fabric-node server init")
	flag.StringVar(&cfg.StoreDir, "store", "", "a directory that outlasts this process")
	flag.StringVar(&cfg.Name, "name", "", "the server's name (default the one in the store, or host and port)")
	flag.StringVar(&cfg.Addr, "addr", "", "the address for NATS clients, if the usual one is taken")
	flag.StringVar(&cfg.Listen, "listen", "", "this replica's route, if the replicas share a host")
	routes := flag.String("routes", "", "HOST:PORT of all three replicas, separated by commas")
	httpAddr := flag.String("http", "localhost:8080", "the address of /notes, /livez and /readyz")
	flag.Parse()
	if cfg.StoreDir == "" || (cfg.Credentials == "") != (*routes == "") {
		log.Fatal("give -store, and on three hosts also -credentials and -routes")
	}

	if *routes == "" {
		cfg.Addr = cmp.Or(cfg.Addr, "127.0.0.1:4222") // where fabric-node looks by default
	} else {
		cfg.Routes = strings.Split(*routes, ",")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, cfg, *httpAddr); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

// run is one replica. It stops in this order: its work, its node, its server.
func run(ctx context.Context, cfg embedded.Config, httpAddr string) error {
	// The probes respond while the server recovers its store, and waits for the other replicas.
	listener, err := net.Listen("tcp", httpAddr)
	if err != nil {
		return err
	}
	s := newService(migrations, max(len(cfg.Routes), 1))
	web := &http.Server{Handler: s.mux, ReadTimeout: 10 * time.Second}
	var parts sync.WaitGroup
	defer parts.Wait()
	defer web.Close()
	parts.Go(func() {
		if err := web.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Print(err)
		}
	})

	srv, err := embedded.Start(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() {
		if err := srv.Shutdown(ctx); err != nil {
			log.Print(err)
		}
	}()
	if len(cfg.Routes) == 0 { // let this user's fabric-node find the server's password
		path, err := login.Save(srv.Addr(), srv.ClientURL(), "", "")
		if err != nil {
			return err
		}
		defer os.Remove(path)
	}
	if err := srv.AwaitCluster(ctx); err != nil {
		return err
	}
	if len(cfg.Routes) > 1 {
		defer time.Sleep(serverStopDelay) // after Leave, and before Shutdown
	}

	node, err := fabric.Join(ctx, fabric.Config{
		Cluster: "shop",
		Env:     os.Getenv("FABRIC_ENV"),
		NATS:    []nats.Option{nats.InProcessServer(srv)},
		Inbox:   fabric.Inbox{Off: true}, // this program receives no messages
	})
	if err != nil {
		return err
	}
	defer node.Leave(ctx)
	js, err := node.JetStream(ctx)
	if err != nil {
		return err
	}
	defer js.Conn().Close()

	err = s.run(ctx, node, js)
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	return errors.Join(err, web.Shutdown(limited)) // the requests in flight still need the server
}
