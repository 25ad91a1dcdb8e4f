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

The command waits until each connected member has confirmed the message, and exits with 5
if one has not within --timeout. It waits up to 2 s for a member that is not connected. If
that member stays away, it has most likely crashed, so the command warns and exits with 0.
With --mode acked, the command fails for such a member if it is still listed or returns.
With --mode durable, members with a mailbox receive the message even if they are down.
With --mode fast, the command waits for no member.`,
		Example: `  fabric-node broadcast -k shop "reload"
  fabric-node broadcast -k shop - <config.json`,
		Args: cli.Exactly(0, 1, "DATA"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			return send(ctx, a, &data, args, fabric.Everyone)
		}),
		Annotations: cli.RefusesTTL(cli.NoMessageExpiry),
	}
	data.bind(cmd.Flags())
	data.bindMode()
	return cmd
}
