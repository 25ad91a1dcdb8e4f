package leader

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// NewTransfer returns the command election transfer.
func NewTransfer(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "transfer NAME [PID]",
		Short: "Ask the leader to hand over to another candidate",
		Long: `Ask the leader of the election NAME to hand over to the candidate PID, or to the first
waiting candidate, and print the new leader. The old leader stops its work first. If it is a
fabric-node lead without --retry, it exits with code 75.

The exit code is 4 if there is no leader or no such candidate, and 1 if a different process
took over. It is 5 if the leader needs longer than 25s or --timeout to stop its work; the
handover then continues.`,
		Example: `  fabric-node election transfer -k shop billing web-2
  fabric-node election transfer -k shop billing   # to the highest priority`,
		Args: cli.Exactly(1, 2, "NAME [PID]"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			to := fabric.PID("")
			if len(args) > 1 && args[1] != "" {
				to = fabric.PID(args[1])
				if err := cli.CheckNames("pid", args[1]); err != nil {
					return err
				}
			}
			return askLeader(ctx, a, args[0], func(e *election.Election, ctx context.Context) (election.Leader, error) {
				l, err := e.AskTransfer(ctx, to)
				if errors.Is(err, election.ErrNoCandidate) {
					return l, noCandidateError(ctx, a, e, args[0], to)
				}
				if err == nil {
					a.Note("%s now leads %s", l.PID, args[0])
				}
				return l, err
			})
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
}

// noCandidateError returns the error for a transfer to a process that is not waiting, or to anybody if to is empty. It
// suggests the nearest candidate.
func noCandidateError(ctx context.Context, a *cli.App, e *election.Election, name string, to fabric.PID) error {
	err := fmt.Errorf("%s has no waiting candidate", name)
	if to != "" {
		err = fmt.Errorf("%w %q", err, to)
		waiting, _ := e.Waiting(ctx) // only improves the message
		pids := make([]string, len(waiting))
		for i, c := range waiting {
			pids[i] = string(c.PID)
		}
		if near := cli.Nearest(string(to), pids); near != "" && near != string(to) {
			err = fmt.Errorf("%w; did you mean %s?", err, near)
		}
	}
	return &exit.Error{Code: exit.NotFound, Err: err, Hint: "list the candidates: " + a.Command("election show %s", name)}
}

// NewResign returns the command election resign.
func NewResign(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "resign NAME",
		Short: "Ask the leader to resign",
		Long: `Ask the leader of the election NAME to resign, and print which process it was. The leader
stops its work first. If it is still a candidate afterwards, it gives the others a second to
take over. A fabric-node lead without --retry exits with code 75. A running job is resumed
on another host; to end the run instead, use job cancel.

The exit code is 4 if there is no leader. It is 5 if the leader needs longer than 25s or
--timeout to stop its work; it then resigns later.`,
		Example: `  fabric-node election resign -k shop billing`,
		Args:    cli.Exactly(1, 1, "NAME"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			return askLeader(ctx, a, args[0], func(e *election.Election, ctx context.Context) (election.Leader, error) {
				l, err := e.AskResign(ctx)
				if err == nil {
					a.Note("%s has resigned as the leader of %s", l.PID, args[0])
				}
				return l, err
			})
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
}

// askLeader sends a request to the leader of the election name, and prints the process that ask returns.
func askLeader(ctx context.Context, a *cli.App, name string, ask func(*election.Election, context.Context) (election.Leader, error)) error {
	return a.ObserveElection(ctx, name, func(node *fabric.Node, e *election.Election) error {
		timeout := process.StopWaitTimeout(a.Opts)
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()

		stop := a.IfSlow("waiting up to %v for the leader of %s to stop its work", timeout, name)
		l, err := ask(e, ctx)
		stop()
		show := a.Command("election show %s", name)
		switch {
		case errors.Is(err, election.ErrNoLeader):
			return noLeaderError(ctx, a, node, name)
		case a.IsPlainTimeout(err):
			return &exit.Error{
				Code: exit.Timeout,
				Err:  fmt.Errorf("the leader of %s has not stepped down within %v; the request is not withdrawn, so it may still do so", name, timeout),
				Hint: "see the outcome: " + show + "; if the leader stays, see what is wrong: " + a.Command("doctor"),
			}
		case err != nil:
			return err
		}
		return printLeader(a, name, l)
	})
}
