// Command secure is a member behind TLS, with a user and permissions of its own. The server's
// configuration gets those from
//
//	fabric-node permissions -k shop --accounts shared root=admin web-1=member >shop.conf
//
// and the member is started with
//
//	NATS_URL=tls://nats.example.com NATS_CA=ca.pem NATS_PASSWORD=... go run ./examples/secure web-1
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: secure NAME")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := run(ctx, os.Getenv("NATS_URL"), os.Getenv("NATS_CA"), os.Args[1], os.Getenv("NATS_PASSWORD"))
	if err != nil && !errors.Is(err, context.Cause(ctx)) {
		log.Fatal(err)
	}
}

func run(ctx context.Context, url, ca, name, password string) error {
	node, err := fabric.Join(ctx, fabric.Config{
		Cluster: "shop",
		PID:     fabric.PID(name),  // the server knows the permissions of this name
		Role:    fabric.RoleMember, // request only what the permissions allow
		URL:     url,
		NATS: []nats.Option{
			nats.RootCAs(ca),              // the authority that has signed the server's certificate
			nats.UserInfo(name, password), // or nats.UserCredentials("web-1.creds")
		},
		Inbox: fabric.Inbox{MembersOnly: true}, // refuse messages from clients that are not members
	})
	if err != nil {
		return err
	}
	defer node.Leave(ctx)

	greet := func(_ context.Context, m *fabric.Message) ([]byte, error) {
		// The server's permissions guarantee From.
		return fmt.Appendf(nil, "hello %s, said %s", m.From, name), nil
	}
	return node.Handle(ctx, 4, greet)
}
