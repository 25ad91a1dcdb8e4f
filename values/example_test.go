package values_test

import (
	"context"
	"fmt"
	"log"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/values"
)

// exampleNode starts a server and joins a fabric on it. A real program joins with the URL of its
// NATS server.
func exampleNode(ctx context.Context) (node *fabric.Node, stop func()) {
	srv, err := embedded.Start(ctx, embedded.Config{StoreDir: embedded.Temporary})
	if err != nil {
		log.Fatal(err)
	}
	node, err = fabric.Join(ctx, fabric.Config{Cluster: "shop", Env: "test", PID: "web-1", URL: srv.ClientURL()})
	if err != nil {
		log.Fatal(err)
	}
	return node, func() { node.Leave(ctx); srv.Shutdown(ctx) }
}

// A watch starts with the whole state, and then yields each new one.
func Example() {
	ctx := context.Background()
	node, stop := exampleNode(ctx)
	defer stop()

	flags, err := values.New(node, values.Config{Name: "flags"})
	if err != nil {
		log.Fatal(err)
	}
	for view, err := range flags.Watch(ctx, "") {
		if err != nil {
			log.Fatal(err)
		}
		e, ok := view.Get("new-checkout")
		fmt.Printf("changed: %v, new-checkout: %q\n", view.Changed, e.Value)
		if ok {
			break
		}

		// Any process could do this, and so could "fabric-node value set".
		if _, err := flags.Put(ctx, "new-checkout", []byte("on")); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// changed: [], new-checkout: ""
	// changed: [new-checkout], new-checkout: "on"
}

// A request handler reads the node's copy, which needs no request.
func ExampleNew() {
	ctx := context.Background()
	node, stop := exampleNode(ctx)
	defer stop()

	prices, err := values.New(node, values.Config{Name: "prices"})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := prices.Put(ctx, "tea", []byte("3.20")); err != nil {
		log.Fatal(err)
	}

	view, err := prices.Cached(ctx)
	if err != nil { // including ErrStale, because an old price is worse than none
		log.Fatal(err)
	}
	e, _ := view.Get("tea")
	fmt.Printf("%s\n", e.Value)
	// Output: 3.20
}

// Each leader publishes its address. An earlier one cannot overwrite it afterwards.
func ExampleSet_Fenced() {
	ctx := context.Background()
	node, stop := exampleNode(ctx)
	defer stop()

	database, err := values.New(node, values.Config{Name: "database"})
	if err != nil {
		log.Fatal(err)
	}
	primary, err := election.New(node, election.Config{Name: "primary"})
	if err != nil {
		log.Fatal(err)
	}
	term, err := primary.Campaign(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer term.Resign(ctx)

	e, err := database.Fenced(term.Token()).Put(ctx, "address", []byte("db-1:5432"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", e.Value)
	// Output: db-1:5432
}
