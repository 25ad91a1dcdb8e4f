// Package leader implements "fabric-node election", which shows elections and moves their leaders.
// Package job has the commands that take part in an election.
package leader

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/job"
)

// New returns the command election, with its verbs.
func New(a *cli.App) *cobra.Command {
	return cli.NewNoun("election", "List elections, show their candidates, and move or delete them",
		`In an election, several processes campaign under one name, and one of them leads. Start a
candidate with fabric-node lead.`,
		NewList(a), newElectionShow(a), NewTransfer(a), NewResign(a), newElectionDelete(a))
}

func newElectionDelete(a *cli.App) *cobra.Command {
	var confirm cli.Confirmation
	cmd := &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete an election that is no longer used",
		Long: `Delete the election NAME, the values that its leaders have stored, and its warnings.
Fencing tokens still rise if the name is used again. Stop the candidates first, because
nothing protects the election in the moment between two terms, as after an outage.

The exit code is 1 if the election has a leader, and 4 if there is no such election.`,
		Example: `  fabric-node election delete -k shop billing --dry-run
  fabric-node election delete -k shop billing --yes`,
		Args: cli.Exactly(1, 1, "NAME"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			if _, _, err := findElection(ctx, a, args[0]); err != nil {
				return err
			}
			return job.DeleteElection(ctx, a, confirm, cli.Deletion{Kind: "election", Name: args[0], Contents: "its stored values"})
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
	confirm.Bind(cmd.Flags())
	return cmd
}
