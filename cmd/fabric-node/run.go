package main

import (
	"cmp"
	"context"
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/server"
	"github.com/natsfabric/natsfabric/fabric"
)

type runFlags struct {
	workers     int
	elect       []string
	priority    int
	topics      []string
	services    []string
	meta        cli.StringMap
	print, echo bool
	mailbox     bool
	micro       bool
	embedded    server.Flags
}

func newRun(a *cli.App) *cobra.Command {
	var f runFlags
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Join the fabric as a member and print its events",
		Long: `Join the fabric as a member, and print its events: messages, changes of leader, indices and
the state of the connection. The member leaves gracefully on SIGINT or SIGTERM, or when
stdout is closed. A second signal stops the process at once.

With --mailbox, a durable message is deleted once its event is written, even if the reader
of a pipe never reads that event. If the write fails, the message stays in the mailbox.`,
		Example: `  fabric-node run -k shop -i web-1 --print
  fabric-node run -k shop -n 4 --elect billing -o ndjson
  fabric-node run -k shop -i web-1 --mailbox
  fabric-node run -k shop --topic prices --serve echo --print
  fabric-node run -k shop --meta zone=a --meta role=web --echo
  fabric-node run --embedded --store /var/lib/fabric   # with a server of its own`,
		Args: cli.Exactly(0, 0, "[-n WORKERS] [--elect NAME]... [--meta KEY=VALUE]..."),
	}
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("group") && !cmd.Flags().Changed("workers") {
			return exit.Usagef("run joins the group of --group (-p) only with workers: add -n 1, or leave it out")
		}
		return nil
	}
	cmd.RunE = a.Follows(func(ctx context.Context, _ []string) error { return runMember(ctx, a, &f, cmd.Flags()) })
	fs := cmd.Flags()
	a.Opts.BindGroup(fs)
	a.Opts.BindBucket(fs)
	fs.IntVarP(&f.workers, "workers", "n", 0, "join the balance group -p with `N` workers (default 0: do not join)")
	fs.StringArrayVar(&f.elect, "elect", nil, "run for leader in the election `NAME` (repeatable)")
	fs.IntVar(&f.priority, "priority", 0, cli.PriorityHelp)
	fs.StringArrayVar(&f.topics, "topic", nil, "subscribe to the topic `NAME` (repeatable)")
	fs.StringArrayVar(&f.services, "serve", nil, "serve `SERVICE`, and reply to each request with its own data (repeatable)")
	fs.Var(&f.meta, "meta", "metadata that member list shows for this member (repeatable)")
	fs.BoolVar(&f.print, "print", false, "also show the data of messages in the table output")
	fs.BoolVar(&f.echo, "echo", false, "reply to each request with its own data")
	fs.BoolVar(&f.mailbox, "mailbox", false, "receive durable messages, including those sent while no process had this --pid")
	fs.BoolVar(&f.micro, "micro", false, "register this member as a NATS micro service, so that nats micro ls shows it")
	a.HTTP.Bind(fs)
	f.embedded.BindEmbedded(fs)
	return cmd
}

func runMember(ctx context.Context, a *cli.App, f *runFlags, fs *pflag.FlagSet) error {
	if f.workers < 0 {
		return exit.Usagef("-n %d: the number of workers cannot be negative", f.workers)
	}
	err := cmp.Or(cli.CheckNames("election", f.elect...), cli.CheckNames("topic", f.topics...), cli.CheckNames("service", f.services...))
	if f.workers > 0 {
		err = cmp.Or(err, cli.CheckGroup(ctx, balance.Config{Group: a.Opts.Group, Workers: f.workers, Mode: balance.Overlap}))
	}
	if err != nil {
		return err
	}
	ep, stopServer, err := server.For(ctx, a, &f.embedded, fs)
	if err != nil {
		return err
	}
	cfg := a.Config(ep, false)
	cfg.Meta = f.meta
	cfg.Mailbox.On = f.mailbox
	a.Names.Receiver = cfg.PID
	cfg.Micro = f.micro
	return errors.Join(runAsMember(ctx, a, cfg, f), stopServer())
}

// runAsMember joins the fabric, takes part until ctx is canceled or the node ends, and leaves.
func runAsMember(ctx context.Context, a *cli.App, cfg fabric.Config, f *runFlags) error {
	node, err := a.Join(ctx, cfg)
	if err != nil {
		if ctx.Err() != nil {
			return nil // a signal arrived before the join finished
		}
		return err
	}
	m := events.NewMember(ctx, a, node, events.Of(a))
	m.Emit(m.Joined(node.Incarnation()))
	m.WatchNode()
	if a.Opts.Role != fabric.RoleObserver { // an observer receives only replies
		m.Messages(f.print, f.echo)
	}
	m.RefuseFiles()
	for _, name := range f.topics {
		m.Topic(name)
	}
	for _, name := range f.services {
		m.Serve(name, f.print)
	}
	for _, name := range f.elect {
		m.Elect(name, f.priority)
	}
	if f.workers > 0 {
		m.Balance(f.workers)
	}
	return m.Wait(ctx)
}
