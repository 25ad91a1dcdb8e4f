package consumer

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
)

// A dismissalObject is the JSON output of consumer dismiss.
type dismissalObject struct {
	Group     string `json:"group"`
	Dismissed bool   `json:"dismissed"` // false if there was no warning
}

func newConsumerDismiss(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "dismiss GROUP",
		Short: "End the warnings about messages that a group can never handle",
		Long: `End the warnings and alerts about messages that the stream deleted before the group had
read them, and about messages with an invalid partition number. Run it after you have fixed
the cause. It changes no message, and the warnings return if the group finds more of them.
It also ends the notice of consumer show and consumer retry --all about skipped messages that
the group no longer lists, and the warning about an interrupted consumer reset.

While a group has no members, the warning about messages that its stream has deleted in
that time remains. Start a member first, or delete the group.`,
		Example: `  fabric-node consumer dismiss -k shop billing`,
		Args:    cli.Exactly(1, 1, "GROUP"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			return withConsumer(ctx, a, args[0], func(ctx context.Context, node *fabric.Node, g consume.GroupInfo) error {
				dismissed, err := consume.DismissWarnings(ctx, node, consume.Config{Group: g.Name})
				switch {
				case err != nil:
					return err
				case !a.Table():
					return a.Object(dismissalObject{g.Name, dismissed})
				case dismissed:
					a.Note("dismissed the warnings of group %s about lost and invalid messages, unlisted skips and interrupted resets", g.Name)
				default:
					a.Note("the members of group %s have reported no new lost or invalid messages", g.Name)
				}
				return nil
			})
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
}
