package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	natsserver "github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/embedded"
)

func newRemove(a *cli.App) *cobra.Command {
	var credentials string
	var force bool
	cmd := &cobra.Command{
		Use:   "remove NAME",
		Short: "Permanently remove a dead server from its cluster",
		Long: `Remove the server NAME from its cluster permanently. The server must be down and stay down,
because a removed name must never be used again. Start its replacement with a new --name.
A server that still replies is refused, unless --force is given. If the name is lost, give
the server's peer ID instead.

A server that is restarting, or cut off from the one in -s, cannot reply, and so can be
removed although it runs. So check on its host that it has stopped.

A stream with one replica loses its messages with its server. So before you stop a healthy
server, find such streams with nats stream find --replicas 1, and give them three replicas.

A majority of the cluster's servers must be running. If it is permanently lost, see
fabric-node server migrate.`,
		Example: `  fabric-node server remove c-6222 --credentials server.json -s a:4222`,
		Args:    cli.Exactly(1, 1, "NAME --credentials FILE"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			if credentials == "" {
				return exit.Usagef("--credentials is missing: the file with the servers' passwords").See("fabric-node server remove --help")
			}
			return remove(ctx, a, args[0], credentials, force)
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
	cmd.Flags().StringVar(&credentials, "credentials", "", "`file` of the servers' passwords")
	cmd.Flags().BoolVar(&force, "force", false, "remove the server even if it is running")
	return cmd
}

func remove(ctx context.Context, a *cli.App, name, credentials string, force bool) error {
	nc, err := connectAsSystemUser(a, credentials)
	if errors.Is(err, nats.ErrAuthorization) {
		return withHint(err, "the servers refuse the system user's password in "+credentials+": give --credentials the file that they use")
	}
	if err != nil {
		return err
	}
	defer nc.Close()
	loginHint := a.SystemLoginHint(ctx, nc)

	if !force {
		running, err := embedded.PeerRunning(ctx, nc, name)
		if err != nil {
			return withHint(err, cmp.Or(loginHint, "check that the server in -s or --context is running and has a system account, or name another one"))
		}
		if running {
			return &exit.Error{Code: exit.Failed, Err: fmt.Errorf("server %s is running, so it was not removed", name), Hint: "stop it first, or add --force"}
		}
	}

	ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()
	err = embedded.RemovePeer(ctx, nc, name)
	if err != nil && loginHint != "" {
		return withHint(err, loginHint)
	}
	if exit.Code(err) == exit.Timeout {
		return &exit.Error{Code: exit.Timeout, Err: err,
			Hint: "retry when a majority of the servers is running; if it is permanently lost, see: fabric-node server migrate --help"}
	}
	if refused, ok := errors.AsType[*jetstream.APIError](err); ok && refused.ErrorCode == jetstream.ErrorCode(natsserver.JSClusterServerNotMemberErr) {
		return withHint(err, "see the names of the servers that are down: "+doctorCommand(ctx, a, credentials))
	}
	if err != nil {
		return err
	}

	if a.Table() {
		_, err := fmt.Fprintf(a.Stdout, "%s was removed from the cluster; its name must not be used again\n", name)
		return err
	}
	return a.Object(map[string]string{"removed": name})
}

// doctorCommand returns the command that checks the voters. server remove needs no fabric, so that of
// this invocation may be a default that does not exist.
func doctorCommand(ctx context.Context, a *cli.App, credentials string) string {
	target := a.Target()
	for i, f := range a.ListFabrics(ctx) {
		if i == 0 || f.Cluster == a.Opts.Cluster && f.Env == a.Opts.Env {
			target.Cluster, target.Env = f.Cluster, f.Env
		}
	}
	return target.Command("doctor --credentials %s", credentials)
}

func connectAsSystemUser(a *cli.App, credentials string) (*nats.Conn, error) {
	system, err := embedded.SystemUser(credentials)
	if err != nil {
		return nil, err
	}
	ep, err := a.Endpoint()
	if err != nil {
		return nil, err
	}
	if strings.Contains(ep.URL, "@") { // nats.go prefers a user in the URL
		ep.URL = cli.WithoutCredentials(ep.URL)
	}
	return ep.With(func(o *nats.Options) error {
		o.UserInfo = nil // drop the user of the context
		return system(o)
	}).Connect("server", a.Opts.Timeout)
}
