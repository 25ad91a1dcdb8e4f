package message

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
)

// NewBroadcast returns the command broadcast.
func NewBroadcast(a *cli.App) *cobra.Command {
	var data sendOptions
	cmd := &cobra.Command{
		Use:   "broadcast DATA",
		Short: "Send a message to every member",
		Long: `Send a message to all members that accept messages, which those of lead and balance do not.
DATA may be - to read stdin, or "" for an empty message. An empty fabric is not an error.

With --mode acked, the command fails and names each listed member that did not receive
the message. A member that is reconnecting may not be listed. With --mode durable, members
with a mailbox receive it even if they are down.`,
		Example: `  fabric-node broadcast -k shop "reload"
  fabric-node broadcast -k shop - <config.json`,
		Args: cli.Exactly(0, 1, "DATA"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			return send(ctx, a, &data, args, fabric.Everyone)
		}),
	}
	data.bind(cmd.Flags())
	data.bindMode()
	return cmd
}
