package group

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

func newGroupDelete(a *cli.App) *cobra.Command {
	var confirm cli.Confirmation
	cmd := &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete a group that has no members",
		Long: `Delete a balance group, the values that its members have stored, and the warnings about it.
If the name is used again, the group starts empty, and its fencing tokens still rise.

The exit code is 1 if the group has members or is a consumer group, and 4 if there is no
such group.`,
		Example: `  fabric-node group delete -k shop crawl
  fabric-node group delete -k shop crawl --dry-run`,
		Args: cli.Exactly(1, 1, "NAME"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			name := args[0]
			if err := checkGroupDeletable(ctx, a, name); err != nil {
				return err
			}
			deletion := cli.Deletion{Kind: "group", Name: name, Contents: "its stored values"}
			return confirm.Delete(ctx, a, deletion, func(ctx context.Context) error { return deleteGroup(ctx, a, name) })
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
	confirm.Bind(cmd.Flags())
	return cmd
}

func checkGroupDeletable(ctx context.Context, a *cli.App, name string) error {
	f, _, err := Find(ctx, a, name)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(f.Streams, func(s status.Stream) bool { return s.Group == name }) {
		return &exit.Error{
			Code: exit.Failed, Err: fmt.Errorf("%s is a consumer group, and deleting it would discard its progress", name),
			Hint: "if that is intended: " + a.Command("consumer delete %s", name),
		}
	}
	return a.Observe(ctx, func(node *fabric.Node) error {
		limited, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
		defer cancel()
		return groupDeleteError(a, name, balance.CheckDelete(limited, node, name))
	})
}

// deleteGroup joins the fabric as a guest, because it must hold the coordinator's claim while it deletes the group.
func deleteGroup(ctx context.Context, a *cli.App, name string) error {
	return a.AsGuest(ctx, func(node *fabric.Node) error {
		defer a.IfSlow("making sure that the last members of %s have stopped, which takes their lease", name)()
		limited, cancel := context.WithTimeout(ctx, a.Opts.LeaseWaitTimeout(2, cli.MemberLease(node)))
		defer cancel()
		return groupDeleteError(a, name, balance.Delete(limited, node, name))
	})
}

// groupDeleteError adds an exit code and a hint to an error of balance.Delete.
func groupDeleteError(a *cli.App, name string, err error) error {
	if inUse, ok := errors.AsType[*balance.InUseError](err); ok {
		return cli.InUse("group", name, cli.NamesOf(inUse.Members, func(pid fabric.PID) string { return string(pid) }))
	}
	if errors.Is(err, balance.ErrNoGroup) {
		return a.UnknownName("group", name, nil)
	}
	return a.OrDoctor(err)
}
