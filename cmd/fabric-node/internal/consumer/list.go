package consumer

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

func newConsumerList(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the consumer groups",
		Long: `List the consumer groups of the fabric, including those without members. BEHIND is about
how many messages a group has not handled yet, and STUCK is how many of its keys are stuck.
While partitions have no owner, BEHIND may be only a bound, or unknown.`,
		Example: `  fabric-node consumer list -k shop
  fabric-node consumer list -k shop -o json | jq -r '.consumers[].name'`,
		Args: cli.Exactly(0, 0, ""),
		RunE: a.OneShot(func(ctx context.Context, _ []string) error {
			return a.Observe(ctx, func(node *fabric.Node) error { return listConsumerGroups(ctx, a, node) })
		}),
	}
}

// A ListObject is the JSON output of consumer list.
type ListObject struct {
	Consumers []consumerListItem `json:"consumers"`
}

type consumerListItem struct {
	consume.GroupInfo
	// Behind and StuckKeys are nil if they are unknown.
	Behind       *uint64 `json:"behind,omitempty"`
	BehindAtMost bool    `json:"behind_at_most,omitempty"` // Behind is only an upper bound
	StuckKeys    *int    `json:"stuck_keys,omitempty"`
}

func listConsumerGroups(ctx context.Context, a *cli.App, node *fabric.Node) error {
	ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()
	groups, err := consume.ListGroups(ctx, node)
	if err != nil {
		return err
	}
	f, err := a.ReadStatus(ctx, status.Config{Node: node, Only: status.Scope{Part: status.PartGroups}})
	if err != nil {
		return err
	}
	o := ListObject{Consumers: []consumerListItem{}}
	t := screen.NewTable("GROUP", "STREAM", ">MEMBERS", ">SKIPPED", ">BEHIND", ">STUCK")
	for _, g := range groups {
		item, row := consumerListItem{GroupInfo: g}, []any{g.Name, g.Stream, len(g.Members), g.Skips}
		if i := slices.IndexFunc(f.Streams, func(s status.Stream) bool { return s.Group == g.Name }); i >= 0 {
			report := f.Streams[i]
			item.StuckKeys = &report.StuckKeys
			if !report.BehindUnknown {
				item.Behind, item.BehindAtMost = &report.Behind, report.BehindAtMost
			}
			row = append(row, report.BacklogText(), report.StuckKeys)
		}
		o.Consumers = append(o.Consumers, item)
		t.Add(row...)
	}
	switch {
	case !a.Table():
		return a.Object(o)
	case len(groups) == 0:
		a.Note("%s/%s has no consumer groups", a.Opts.Cluster, a.Opts.Env)
		a.NoteIfFabricUnused(ctx, node)
		return nil
	}
	return a.List(t)
}
