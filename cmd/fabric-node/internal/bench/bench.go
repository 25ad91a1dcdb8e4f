// Package bench implements "fabric-node bench", which compares a fabric with plain nats.go.
package bench

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nuid"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
)

const (
	defaultRounds = 5
	DefaultSize   = 128
	maxSize       = 8 << 10 // fits into one NATS message on every server, alone or in a frame
	// benchLease is the lease of the members and leaders in a benchmark, unless --ttl is given.
	benchLease = 2 * time.Second
	// benchGCPercent is passed to debug.SetGCPercent during a benchmark, so that the garbage collector runs
	// as rarely as in a program with some live heap.
	benchGCPercent = 400
)

// A benchmark is a kind of work that both the fabric and plain nats.go can do.
type benchmark struct {
	Name  string
	unit  string // a rate per second, or msPerOp
	scale float64
	setUp func(*Stage, context.Context) (*comparison, error)
}

const msPerOp = "ms"

var Benchmarks = []benchmark{
	{"send", "messages/s", 1, send(fabric.Standard)},
	{"broadcast", "broadcasts/s", 1, (*Stage).broadcast},
	{"request", "requests/s", 1, (*Stage).request},
	{"fast", "messages/s", 1, send(fabric.Fast)},
	{"reliable", "messages/s", 1, send(fabric.Reliable)},
	{"durable", "messages/s", 1, (*Stage).Durable},
	{"large", "MB/s", largeSize / 1e6, (*Stage).large},
	{"failover", msPerOp, 1, (*Stage).failover},
	{"rebalance", msPerOp, 1, (*Stage).rebalance},
}

func benchmarkNames() (names []string) {
	for _, b := range Benchmarks {
		names = append(names, b.Name)
	}
	return names
}

type benchFlags struct {
	rounds, size int
	yes          bool
}

func New(a *cli.App) *cobra.Command {
	var f benchFlags
	cmd := &cobra.Command{
		Use:   "bench [WHAT]...",
		Short: "Measure how fast the fabric is, compared with plain nats.go",
		Long: `Compare the fabric with plain nats.go, on this machine or on the server that -s or
--context names. Both do the same work in alternating bursts. The ratio says how many times
as fast the fabric was. A result is marked noisy if its highest ratio is 1.5 times its
lowest, which means that other programs were using the processors or the network.

WHAT is one or more of these. Without it, all are measured, which takes two minutes.

  send       messages to one member, in the default mode standard
  broadcast  messages to four members, in the default mode
  request    requests, 64 at a time
  fast       messages to one member, in the mode fast, which can lose them as
             nats.go can
  reliable   messages to one member, in the mode reliable
  durable    stored messages; nats.go uses PublishAsync and Consume
  large      messages of 10 MB in the default mode; nats.go publishes parts of
             256 KiB
  failover   time without a leader after a crash, with a lease of --ttl or 2s;
             nats.go uses a key with a TTL, and does not stop the old leader
  rebalance  time until four members have new shares after a fifth has left;
             nats.go counts keys, so two members can briefly share an index

The receiver checks the count, order and checksum of all messages. Sender and receiver run
in this process, and so does the server unless you name one. The benchmark creates a fabric
under a new name and deletes it afterwards. It asks before it loads a remote server.`,
		Example: `  fabric-node bench
  fabric-node bench send request --size 1024
  fabric-node bench durable -s nats://127.0.0.1:4222 -o json | jq '.results[0].ratio'`,
		Args:      cobra.ArbitraryArgs,
		ValidArgs: benchmarkNames(),
	}
	cmd.RunE = a.UntilSignal(func(ctx context.Context, args []string) error { return bench(ctx, a, &f, cmd.Flags(), args) })
	fs := cmd.Flags()
	fs.IntVar(&f.rounds, "rounds", defaultRounds, "measure each `N` times, a second or more each")
	fs.IntVar(&f.size, "size", DefaultSize, "`bytes` of a message")
	fs.BoolVar(&f.yes, "yes", false, "load a server on another machine without asking")
	return cmd
}

// selectBenchmarks returns the benchmarks with these names, or all benchmarks if there are no names.
func selectBenchmarks(names []string) (found []benchmark, err error) {
	if len(names) == 0 {
		return Benchmarks, nil
	}
	for _, name := range names {
		i := slices.IndexFunc(Benchmarks, func(b benchmark) bool { return b.Name == name })
		if i < 0 {
			return nil, exit.Usagef("there is no benchmark %q: choose from %s", name, strings.Join(benchmarkNames(), ", "))
		}
		found = append(found, Benchmarks[i])
	}
	return found, nil
}

func bench(ctx context.Context, a *cli.App, f *benchFlags, fs *pflag.FlagSet, names []string) (err error) {
	work, err := selectBenchmarks(names)
	switch {
	case err != nil:
		return err
	case f.rounds < 1:
		return exit.Usagef("--rounds %d: at least one round is needed", f.rounds)
	case f.size < minPayload || f.size > maxSize:
		return exit.Usagef("--size %d: choose between %d and %d", f.size, minPayload, maxSize)
	}
	s := &Stage{App: a, Name: "bench-" + nuid.Next(), Size: f.size, Lease: benchLease, Length: roundTime}
	if fs.Changed("ttl") {
		s.Lease = a.Opts.TTL
	}
	a.IgnoresFabric = true // it has one of its own
	own := !a.Opts.ServerFlag && !a.Opts.ContextFlag
	stop := func() error { return nil }
	if own {
		s.Ep, stop, err = benchServer(ctx, a)
	} else if s.Ep, err = a.Endpoint(); err == nil {
		err = MayLoad(ctx, a, s.Ep.URL, f.yes)
	}
	if err != nil {
		return err
	}
	defer debug.SetGCPercent(debug.SetGCPercent(benchGCPercent))
	result, err := measure(ctx, a, s, work, f)
	result.OwnServer = own
	if !own && (len(result.Results) > 0 || !errors.Is(err, fabric.ErrConnect)) { // otherwise nothing was created there
		if gone := s.Remove(ctx); gone != nil {
			err = errors.Join(err, fmt.Errorf("delete the streams of %s: %w", s.Name, gone))
		}
	}
	if shown := showBench(a, result); shown != nil {
		err = shown
	}
	return errors.Join(err, stop())
}

// measure runs the benchmarks until ctx ends. The result has all finished rounds, even if there is an
// error.
func measure(ctx context.Context, a *cli.App, s *Stage, work []benchmark, f *benchFlags) (Object, error) {
	all := Object{Server: server.VERSION, Size: f.size, Rounds: f.rounds, Results: []Result{}}
	nc, err := s.connect()
	if err != nil {
		return all, err
	}
	all.Server = nc.ConnectedServerVersion()
	nc.Close()
	show := newStatusLine(a)
	defer show.clear()
	var errs []error
	for _, b := range work {
		rounds, err := s.Rounds(ctx, b, f.rounds, show)
		interrupted := ctx.Err() != nil
		if err != nil && !interrupted {
			err = fmt.Errorf("%s: %w", b.Name, err)
			errs = append(errs, err)
		} else {
			err = nil
		}
		if len(rounds) > 0 || err != nil {
			all.Results = append(all.Results, newBenchResult(b, rounds, f.rounds, err))
		}
		if interrupted {
			all.Partial = true
			return all, context.Cause(ctx)
		}
	}
	return all, errors.Join(errs...)
}

// Rounds measures one benchmark, and returns the rounds that were finished.
func (s *Stage) Rounds(ctx context.Context, b benchmark, n int, show *StatusLine) (done []timing, err error) {
	s.Fabric = s.Name + "-" + b.Name
	defer s.Close(ctx)
	show.line("%s: preparing", b.Name)
	timeout := s.App.Opts.Timeout + 3*s.Lease + s.Length
	within := func(f func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return f(ctx)
	}
	var d *comparison
	burst := 0
	err = within(func(ctx context.Context) (err error) { d, err = b.setUp(s, ctx); return err })
	if err == nil {
		d.length, d.now = s.Length, time.Now
		err = within(func(ctx context.Context) (err error) { burst, err = d.calibrate(ctx); return err })
	}
	for err == nil && len(done) < n {
		if len(done) > 0 {
			show.line("%s: round %d of %d, %.2f times nats.go so far", b.Name, len(done)+1, n, summarize(done).ratio)
		} else {
			show.line("%s: round 1 of %d", b.Name, n)
		}
		runtime.GC() // so that no round pays for the garbage of an earlier one
		err = within(func(ctx context.Context) error {
			p, err := d.round(ctx, burst)
			if err == nil {
				done = append(done, p)
			}
			return err
		})
	}
	return done, err
}
