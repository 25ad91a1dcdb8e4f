package mailbox

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/status"
)

func newMailCreate(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "create PID...",
		Short: "Create the mailbox of a process that may not create its own",
		Long: `Create a mailbox for each PID that has none, so that durable messages to it are stored
from now on. Only the role admin may create mailboxes, so a process with another role needs
this before it starts with --mailbox.`,
		Example: `  fabric-node mail create -k shop web-1 web-2`,
		Args:    cli.AtLeastOne("PID..."),
		RunE: a.OneShot(func(ctx context.Context, pids []string) error {
			if err := cmp.Or(a.CheckFabricName(ctx), cli.CheckNames("pid", pids...)); err != nil {
				return err
			}
			if err := a.RequireFabric(ctx); err != nil {
				return err
			}
			if err := changeMailboxes(ctx, a, fabric.CreateMailboxes, pids...); err != nil {
				return err
			}
			if !a.Table() {
				return a.Object(mailCreateObject{pids})
			}
			for _, pid := range pids {
				if _, err := fmt.Fprintln(a.Stdout, pid, "has a mailbox"); err != nil {
					return err
				}
			}
			return nil
		}),
		Annotations: cli.RefusesTTL("a mailbox stays until mail delete"),
	}
}

type mailCreateObject struct {
	Mailboxes []string `json:"mailboxes"`
}

func newMailDelete(a *cli.App) *cobra.Command {
	var confirm cli.Confirmation
	cmd := &cobra.Command{
		Use:   "delete PID",
		Short: "Delete a mailbox and the messages that wait in it",
		Long: `Delete the mailbox of a PID that will not be used again, and the durable messages that wait
for it. Its dead letters stay; mail purge deletes those.

Stop the process first. If it has crashed, the command waits for up to one lease of that
process, to be sure that it is gone. That wait does not count towards --timeout.

The exit code is 1 if the process is running, and 4 if the PID has neither a mailbox nor
waiting messages.`,
		Example: `  fabric-node mail delete -k shop web-3`,
		Args:    cli.Exactly(1, 1, "PID"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			pid := args[0]
			if err := cmp.Or(a.CheckFabricName(ctx), cli.CheckNames("pid", pid)); err != nil {
				return err
			}
			box, err := readUnusedMailbox(ctx, a, pid)
			if err != nil {
				return err
			}
			deletion := cli.Deletion{Kind: "mailbox", Name: pid, Contents: "its " + screen.Plural(box.Waiting, "waiting message")}
			return confirm.Delete(ctx, a, deletion, func(ctx context.Context) error {
				if confirm.Asks() { // the process may have started while the question was open
					if _, err := readUnusedMailbox(ctx, a, pid); err != nil {
						return err
					}
				}
				return changeMailboxes(ctx, a, fabric.RemoveMailboxes, pid)
			})
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
	confirm.Bind(cmd.Flags())
	return cmd
}

// readUnusedMailbox returns the mailbox of pid, or an error if there is none or its process is running.
func readUnusedMailbox(ctx context.Context, a *cli.App, pid string) (status.Mail, error) {
	f, err := a.ReadPart(ctx, status.PartMail, "")
	if err != nil {
		return status.Mail{}, err
	}
	i := slices.IndexFunc(f.Mail, func(m status.Mail) bool { return string(m.PID) == pid })
	if i < 0 {
		return status.Mail{}, unknownMailbox(a, f, pid)
	}
	if m := f.Member(fabric.PID(pid)); m != nil {
		return status.Mail{}, cli.InUse("mailbox", pid, []string{"a process on " + m.Host})
	}
	return f.Mail[i], nil
}

// unknownMailbox returns the error for a PID that f lists no mail for, which may be because the mail was not readable.
func unknownMailbox(a *cli.App, f *status.Fabric, pid string) error {
	for _, u := range f.Unread {
		if u.Part == "mail" {
			return a.OrDoctor(fmt.Errorf("cannot read the mailboxes: %s", u.Reason))
		}
	}
	err := fmt.Errorf("there is no mailbox %q in %s/%s", pid, a.Opts.Cluster, a.Opts.Env)
	if near := cli.Nearest(pid, cli.NamesOf(f.Mail, func(m status.Mail) string { return string(m.PID) })); near != "" {
		err = fmt.Errorf("%w; did you mean %s?", err, near)
	}
	return &exit.Error{Code: exit.NotFound, Err: err, Hint: "list them: " + a.Command("mail list")}
}

// changeMailboxes calls change, which creates or removes mailboxes, with the command's connection settings.
func changeMailboxes(ctx context.Context, a *cli.App, change func(context.Context, fabric.Config, ...fabric.PID) error, pids ...string) error {
	ep, err := a.Endpoint()
	if err != nil {
		return err
	}
	return progress.Run(ctx, a.Opts.Timeout, func(ctx context.Context) error {
		return change(ctx, a.Config(ep, true), cli.PIDsOf(pids)...)
	})
}
