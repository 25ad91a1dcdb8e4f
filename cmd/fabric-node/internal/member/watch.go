package member

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/fabric"
)

func newWatch(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "watch",
		Short: "Print members as they join, leave and fail",
		Long: `Print a join event for each current member, and then every change, until SIGINT or
SIGTERM.

A member that shuts down normally causes a leave event. A member whose lease expires,
whose connection is closed or that cannot be reached causes a suspect event and then a
fail event. If the suspicion was wrong, an alive event follows instead.`,
		Example: `  fabric-node member watch -k shop
  fabric-node member watch -k shop -o ndjson | jq -r 'select(.type == "fail").pid'`,
		Args: cli.Exactly(0, 0, ""),
		RunE: a.Follows(func(ctx context.Context, _ []string) error {
			return a.Observe(ctx, func(node *fabric.Node) error {
				return a.Watch(ctx, node, func() error { return printChanges(ctx, a, node) })
			})
		}),
	}
}

func printChanges(ctx context.Context, a *cli.App, node *fabric.Node) error {
	out := events.Of(a)
	for c, err := range node.Changes(ctx) {
		if err != nil {
			return err
		}
		if c.Kind == fabric.Synced {
			continue
		}
		if err := out.Emit(events.NewChange(c, time.Now())); err != nil {
			return err
		}
	}
	return context.Cause(node.Context())
}
