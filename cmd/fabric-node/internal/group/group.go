// Package group implements "fabric-node balance", which joins a balance group, and
// "fabric-node group", which manages such groups.
package group

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// New returns the command group, with its verbs.
func New(a *cli.App) *cobra.Command {
	return cli.NewNoun("group", "List, watch, drain and delete balance groups",
		`A balance group divides indices or partitions among its members. Processes join one with
the command balance, or as the members of a consumer group. These verbs never join a group.`,
		newGroupList(a), newGroupShow(a), newGroupWatch(a), newGroupDrain(a), newGroupUndrain(a), newGroupDelete(a))
}

func newGroupList(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the balance groups",
		Long:    `Print each balance group with its number of members, and how many of its indices or partitions have a holder.`,
		Example: `  fabric-node group list -k shop`,
		Args:    cli.Exactly(0, 0, ""),
		RunE: a.OneShot(func(ctx context.Context, _ []string) error {
			f, err := a.ReadPart(ctx, status.PartGroups, "")
			switch {
			case err != nil:
				return err
			case !a.Table():
				return a.Object(groupListObject{append([]status.Group{}, f.Groups...)})
			case len(f.Groups) == 0:
				a.Note("there are no groups in %s/%s", a.Opts.Cluster, a.Opts.Env)
				noteIfNeverJoined(ctx, a, f)
				return nil
			}
			t := screen.NewTable("GROUP", ">MEMBERS", ">HELD", ">TOTAL", "DIVIDES", "STRICT")
			for _, g := range f.Groups {
				strict := "no"
				if g.Strict {
					strict = "yes"
				}
				t.Add(g.Name, len(g.Members), g.Held, g.Total, groupUnit(g), strict)
			}
			return a.List(t)
		}),
	}
}

type groupListObject struct {
	Groups []status.Group `json:"groups"`
}

// groupUnit returns what g divides.
func groupUnit(g status.Group) string {
	switch {
	case g.PerZone:
		return "partitions per zone"
	case g.Partitions:
		return "partitions"
	}
	return "indices"
}

func newGroupShow(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "show NAME",
		Short: "Show the members of a group and what each holds",
		Long: `Print the members of a balance group, with their indices or partitions. A member's state
is active, or it says why the member gets no work: passive, not ready, probation (it has
failed too often), away (it has departed, and its indices are reserved), evicted (it was
drained) or mismatch (its settings differ from the group's).

The exit code is 4 if there is no such group.`,
		Example: `  fabric-node group show -k shop crawl`,
		Args:    cli.Exactly(1, 1, "NAME"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			_, g, err := Find(ctx, a, args[0])
			if err != nil {
				return err
			}
			if !a.Table() {
				return a.Object(g)
			}
			return printGroup(a, g)
		}),
	}
}

func printGroup(a *cli.App, g status.Group) error {
	summary := fmt.Sprintf("%s: %d of %d %s held, %s, epoch %d", g.Name, g.Held, g.Total, groupUnit(g), screen.Plural(len(g.Members), "member"), g.Epoch)
	if g.Reserved > 0 {
		summary += fmt.Sprintf("; %d reserved for former members", g.Reserved)
	}
	if _, err := fmt.Fprintln(a.Stdout, screen.OneLine(summary)); err != nil || len(g.Members) == 0 {
		return err
	}
	t := screen.NewTable("PID", "STATE", "ZONE", ">COUNT", "HOLDS")
	for _, m := range g.Members {
		t.Add(m.PID, m.Standing, cmp.Or(m.Zone, "-"), m.Count, cmp.Or(m.Indices, "-"))
	}
	return a.List(t)
}

// Find reads the fabric's status, and returns it with the group name. An unknown name has exit code 4.
func Find(ctx context.Context, a *cli.App, name string) (*status.Fabric, status.Group, error) {
	if err := cli.CheckNames("group", name); err != nil {
		return nil, status.Group{}, err
	}
	f, err := a.ReadPart(ctx, status.PartGroups, name)
	if err == nil && len(f.Groups) == 0 { // the error suggests a similar name
		f, err = a.ReadPart(ctx, status.PartGroups, "")
	}
	if err != nil {
		return nil, status.Group{}, err
	}
	names := cli.NamesOf(f.Groups, func(g status.Group) string { return g.Name })
	i := slices.Index(names, name)
	if i < 0 {
		noteIfNeverJoined(ctx, a, f)
		return nil, status.Group{}, a.UnknownName("group", name, names)
	}
	return f, f.Groups[i], nil
}

// noteIfNeverJoined names the server's other fabrics if no process has ever joined f, because -k or -e may be mistyped.
func noteIfNeverJoined(ctx context.Context, a *cli.App, f *status.Fabric) {
	if f.Epoch == 0 {
		a.NoteOtherFabrics(ctx)
	}
}

func newGroupWatch(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "watch NAME",
		Short: "Print the members of a group as they join, change and fail",
		Long: `Print a join event for each member of a balance group, and then every change, until SIGINT
or SIGTERM: who joins, leaves, fails or is suspected, and whose state changes. For a
group with partitions, it also prints how many each member has.

The exit code is 4 if there is no such group.`,
		Example: `  fabric-node group watch -k shop crawl
  fabric-node group watch -k shop crawl -o ndjson`,
		Args: cli.Exactly(1, 1, "NAME"),
		RunE: a.Follows(func(ctx context.Context, args []string) error {
			if _, _, err := Find(ctx, a, args[0]); err != nil {
				return err
			}
			return a.Observe(ctx, func(node *fabric.Node) error {
				return a.Watch(ctx, node, func() error { return watchGroup(ctx, a, node, args[0]) })
			})
		}),
	}
}

func watchGroup(ctx context.Context, a *cli.App, node *fabric.Node, name string) error {
	limited, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()
	g, err := balance.Observe(limited, node, balance.Config{Group: name, Logger: a.Log})
	if err != nil {
		return err
	}
	return newSharePrinter(a, &balanceFlags{watch: true, passive: true}).run(ctx, g, g.Leave)
}
