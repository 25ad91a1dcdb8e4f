package main

import (
	"flag"
	"os"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

type config struct {
	fabric        fabric.Config
	databaseURL   string
	addr          string
	initOnly      bool
	sweepInterval time.Duration
	shutdownDelay time.Duration
}

// parseFlags reads the command line and the environment. It exits if a flag is wrong.
func parseFlags() config {
	cfg := config{databaseURL: os.Getenv("DATABASE_URL")}
	flag.StringVar(&cfg.addr, "addr", "localhost:8080", "the address of the HTTP server")
	flag.BoolVar(&cfg.initOnly, "init", false, "create the table and the stream, and exit")
	flag.DurationVar(&cfg.sweepInterval, "sweep-interval", time.Minute, "how often to look for unpaid orders")
	flag.DurationVar(&cfg.shutdownDelay, "shutdown-delay", 5*time.Second, "how long the load balancer needs to notice that /readyz fails")
	pid := flag.String("pid", "", "this replica's name (default: the host name with a random suffix)")
	lease := flag.Duration("lease", 0, "how long a crashed replica keeps its work (default: one that outlasts the loss of a server)")
	flag.Parse()

	cfg.fabric = fabric.Config{
		Cluster: "orders", Env: os.Getenv("FABRIC_ENV"), PID: fabric.PID(*pid),
		Login: login.Find, Lease: *lease, Inbox: fabric.Inbox{Off: true},
	}
	return cfg
}
