package message

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// NewPublish returns the command publish.
func NewPublish(a *cli.App) *cobra.Command {
	var data sendOptions
	cmd := &cobra.Command{
		Use:   "publish TOPIC DATA",
		Short: "Send a message to the subscribers of a topic",
		Long: `Send a message to all members that have joined TOPIC, for example with run --topic. The
command also succeeds if there are none, because a publisher does not know its subscribers.
DATA may be - to read stdin, or "" for an empty message.`,
		Example: `  fabric-node run -k shop --topic prices --print   # elsewhere
  fabric-node publish -k shop prices "apples 3"`,
		Args: cli.Exactly(1, 2, "TOPIC DATA"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			data.topic = args[0]
			if data.topic == "" {
				return exit.Usagef("TOPIC is empty")
			}
			if err := cli.CheckNames("topic", args[0]); err != nil {
				return err
			}
			a.Names.Topic = data.topic
			return send(ctx, a, &data, args[1:], "")
		}),
		Annotations: cli.RefusesTTL(cli.NoMessageExpiry),
	}
	data.bind(cmd.Flags())
	return cmd
}
