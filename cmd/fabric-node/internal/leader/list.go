package leader

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// NewList returns the command election list.
func NewList(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the elections and their leaders",
		Long: `List all elections with their leaders. Each job is also an election, which has a leader
only during a run.`,
		Example: `  fabric-node election list -k shop
  fabric-node election list -k shop -o json | jq -r '.elections[] | select(.pid == null).name'`,
		Args: cli.Exactly(0, 0, ""),
		RunE: a.OneShot(func(ctx context.Context, _ []string) error {
			f, err := a.ReadPart(ctx, status.PartElections, "")
			if err != nil {
				return err
			}
			if f.Epoch == 0 && len(f.Elections) == 0 && a.Table() {
				defer a.NoteOtherFabrics(ctx)
			}
			return printElections(a, f.Elections, f.Time)
		}),
	}
}

// A ListObject is the JSON output of election list.
type ListObject struct {
	Cluster   string            `json:"cluster"`
	Env       string            `json:"env"`
	Elections []status.Election `json:"elections"`
}

func printElections(a *cli.App, all []status.Election, now time.Time) error {
	if a.Table() {
		return electionsTable(a, all, now)
	}
	return a.Object(ListObject{a.Opts.Cluster, a.Opts.Env, append([]status.Election{}, all...)}) // [] and not null
}

func electionsTable(a *cli.App, all []status.Election, now time.Time) error {
	if len(all) == 0 {
		a.Note("no elections in %s/%s", a.Opts.Cluster, a.Opts.Env)
		return nil
	}
	t := screen.NewTable("NAME", "LEADER", ">FOR", ">TERM", ">TOKEN")
	for _, e := range all {
		switch {
		case e.Foreign:
			t.Add(e.Name, "(foreign record)")
		case e.Idle():
			t.Add(e.Name, "-", "(job)", e.Term)
		case e.PID == "":
			t.Add(e.Name, "-", "", e.Term)
		default:
			t.Add(e.Name, e.PID, screen.Age(now.Sub(e.Since)), e.Term, e.Token)
		}
	}
	if err := a.List(t); err != nil {
		return err
	}
	a.Note("%s in %s/%s", screen.Plural(len(all), "election"), a.Opts.Cluster, a.Opts.Env)
	return nil
}

// ElectionNames returns the names of all elections and jobs.
func ElectionNames(ctx context.Context, _ *cli.App, node *fabric.Node) (names []string, err error) {
	all, err := election.List(ctx, node)
	for _, e := range all {
		names = append(names, e.Name)
	}
	return names, err
}
