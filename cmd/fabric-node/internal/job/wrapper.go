package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/server"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/seat"
)

// flags are those of lead and cron.
type flags struct {
	grace    time.Duration
	wait     time.Duration
	waits    bool // --wait was given
	period   time.Duration
	maxLate  time.Duration
	label    string
	atMost   int
	onLoss   process.LossAction
	retry    bool
	failover string
	transfer bool
	stdin    bool
	events   string
	priority int
	preempt  bool
	master   server.Flags
}

// A wrapper is one call of lead or cron with a command.
type wrapper struct {
	flags
	a        *cli.App
	name     string
	argv     []string
	called   time.Time
	job      bool          // the command is a job, and this process a guest
	patience time.Duration // how long to wait for a server; 0: --timeout

	// The fields below are set when the process has joined.
	m         *events.Member
	elections []*election.Election // the one of name, or those of its seats
}

func newWrapper(a *cli.App, f flags, name string, argv []string) *wrapper {
	a.Wraps()
	return &wrapper{flags: f, a: a, name: name, argv: argv, called: time.Now()}
}

// check returns what is wrong with the command line. It first fits the defaults to the flags that were given.
func (w *wrapper) check(fs *pflag.FlagSet) error {
	if w.job && !w.a.Opts.TTLGiven && fs.Changed("grace") {
		w.a.Opts.TTL = min(w.a.Opts.TTL+2*min(max(w.grace, 0), fabric.MaxLease), fabric.MaxLease)
	}
	if w.waits = fs.Changed("wait"); w.waits {
		w.patience = min(w.patience, max(w.wait, w.a.Opts.Timeout))
	}
	ttl := w.a.Opts.TTL
	if !fs.Changed("grace") {
		w.grace = min(w.grace, ttl/3-process.KillTime)
	}
	switch {
	case w.grace < 0 || w.grace >= ttl/2:
		return exit.Usagef("--grace %v: it must be less than half of --ttl %v", w.grace, ttl)
	case w.wait < 0:
		return exit.Usagef("--wait %v: it cannot be negative", w.wait)
	case w.period < 0:
		return exit.Usagef("--once %v: it cannot be negative", w.period)
	case fs.Changed("max-late") && w.maxLate <= 0:
		return exit.Usagef("--max-late %v: it must be positive", w.maxLate)
	case fs.Changed("at-most") && (w.atMost < 1 || w.atMost > seat.Max):
		return exit.Usagef("--at-most %d: choose between 1 and %d", w.atMost, seat.Max)
	case w.atMost > 0 && w.period > 0:
		return exit.Usagef("--at-most and --once exclude each other: to limit jobs, let the COMMAND of each be: fabric-node lead LIMIT --at-most %d -- ...", w.atMost)
	case w.preempt && (w.period > 0 || w.atMost > 0):
		return exit.Usagef("--preempt would break off the running command of --once or --at-most: leave it out")
	case len(w.label) > maxCommand || w.label != "" && !w.job:
		return exit.Usagef("--label is for jobs (--once, cron), and has at most %d bytes", maxCommand)
	case !utf8.ValidString(w.label):
		return exit.Usagef("--label %q is not valid UTF-8: convert it, or use ASCII", w.label)
	case w.retry && w.stdin:
		return exit.Usagef("--retry and --stdin: the input can be read once only")
	case w.stdin && screen.IsTerminal(w.a.Stdin):
		return exit.Usagef("--stdin: a terminal cannot be passed on to another process group; use a file or a pipe")
	}
	return cmp.Or(cli.CheckNames("election", w.name), cli.CheckNames("election", w.names()...), process.Look(w.argv[0]))
}

// names returns the names of the elections that this process stands in.
func (w *wrapper) names() (names []string) {
	if w.atMost == 0 {
		return []string{w.name}
	}
	for n := range w.atMost {
		names = append(names, seat.Election(w.name, n+1))
	}
	return names
}

// command returns what the fabric shows as the command of the job.
func (w *wrapper) command() string { return cmp.Or(w.label, commandOf(w.argv)) }

// ahead returns how long before another process may lead the context of a term ends.
func (w *wrapper) ahead() time.Duration { return min(w.grace+process.KillTime, (w.a.Opts.TTL-1)/2) }

// run checks the command line, joins, calls work, and leaves.
func (w *wrapper) run(ctx context.Context, fs *pflag.FlagSet, work func(context.Context) error) error {
	if err := w.check(fs); err != nil {
		return err
	}
	out := io.Discard
	if w.events != "" {
		// Without O_NONBLOCK, opening a pipe that nobody reads would wait for a reader, and signals would not end
		// that.
		file, err := os.OpenFile(w.events, os.O_WRONLY|os.O_APPEND|os.O_CREATE|syscall.O_NONBLOCK, 0o666)
		if errors.Is(err, syscall.ENXIO) {
			return exit.Usagef("--events: nobody reads the pipe %s; start its reader first", w.events)
		}
		if err != nil {
			return exit.Usagef("--events: %w", err)
		}
		defer file.Close()
		lost := sync.OnceFunc(func() { w.a.Log.Error("events are lost: --events is not read, or cannot be written") })
		lines := cli.NewAsyncWriter(file, func(int, error) { lost() })
		defer func() {
			if lines.Close(cli.FlushTime) != nil {
				lost()
			}
		}()
		out = lines
	}
	ep, stopServer, err := server.For(ctx, w.a, &w.master, fs)
	if err != nil {
		return exit.OfWrapper(exit.Interrupted(ctx, err))
	}
	err = w.joined(ctx, ep, events.New(out, false), work)
	if stopErr := stopServer(); stopErr != nil {
		w.a.Log.Error("stop the server", "err", stopErr)
	}
	return exit.OfWrapper(err)
}

func (w *wrapper) joined(ctx context.Context, ep cli.Endpoint, out *events.Stream, work func(context.Context) error) error {
	if w.period > 0 {
		w.remember()
		if w.a.Note("waiting to lead %s", w.name); w.doneElsewhere(ctx, ep) {
			return nil
		}
	}
	cfg := w.a.Config(ep, false)
	cfg.Inbox, cfg.Guest = fabric.Inbox{Off: true}, w.job // nobody would read the inbox
	if w.atMost > 0 {
		cfg.PID, cfg.Meta = cmp.Or(cfg.PID, fabric.PID(seat.Caller(w.name))), seat.Meta(w.name, w.atMost)
	}
	node, err := w.a.JoinWithin(ctx, cfg, cmp.Or(w.patience, w.a.Opts.Timeout))
	if err != nil {
		return exit.Interrupted(ctx, err)
	}
	defer w.a.NoteOutages(ctx, node)()
	w.m = events.NewMember(ctx, w.a, node, out)
	w.m.Emit(w.m.Joined(node.Incarnation()))
	w.m.WatchNode()
	result := w.stand()
	if result == nil && w.waits {
		w.endLapsed(node)
	}
	if result == nil {
		result = work(ctx)
	}
	w.m.End(events.ErrDone)
	if err := w.m.Wait(ctx); err != nil && result == nil {
		// The work is done and its outcome is known. The lease expires by itself.
		w.a.Log.Warn("left in disorder", "err", err)
	}
	return result
}

// stand makes the elections.
func (w *wrapper) stand() error {
	cfg := election.Config{Grace: w.ahead(), Priority: w.priority, Preempt: w.preempt, MaxLate: w.maxLate, Logger: w.a.Log}
	if w.maxLate > 0 { // the process was there while it waited for its server
		cfg.MaxLate = max(w.maxLate, time.Since(w.called))
	}
	if w.failover == "proof" {
		cfg.Failover = election.Proof
	}
	if w.job {
		cfg.Command = w.command()
	}
	for _, cfg.Name = range w.names() {
		e, err := election.New(w.m.Node(), cfg)
		if err != nil {
			return err
		}
		if w.elections = append(w.elections, e); w.events != "" {
			w.m.Leaders(cfg.Name, e)
		}
	}
	return nil
}

// endLapsed ends leaders that have crashed unnoticed. Ending one takes its lease, and --wait may be shorter.
func (w *wrapper) endLapsed(node *fabric.Node) {
	var wg sync.WaitGroup
	for _, name := range w.names() {
		wg.Go(func() { inside.Host(node).Session.EndLapsed(w.m.Context(), lease.KeyElection(name)) })
	}
	wg.Wait()
}

// notLeading returns the error for a --wait that is over.
func (w *wrapper) notLeading(err error) error {
	hint := "see: " + w.a.Command("leader %s", w.name)
	if w.atMost > 0 {
		hint = "see who has the seats: " + w.a.Command("status")
	}
	if errors.Is(err, election.ErrTaken) {
		return &exit.Error{Code: exit.Timeout, Err: fmt.Errorf("not leading %s: another leads", w.name), Hint: hint}
	}
	return &exit.Error{Code: exit.Timeout, Err: fmt.Errorf("not leading %s within %v: %w", w.name, w.wait, err), Hint: hint}
}
