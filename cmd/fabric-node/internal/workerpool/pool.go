// Package workerpool runs one command for each index that this process holds in a balance group.
package workerpool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// Values of --restart-policy, --barrier and --on-change.
const (
	policyAlways    = "always"
	policyOnFailure = "on-failure"
	policyNever     = "never"

	barrierAuto  = "auto" // index if --on-change is restart, else off
	barrierOff   = "off"
	barrierIndex = "index"
	barrierEpoch = "epoch"

	layoutContiguous = "contiguous"
	layoutSticky     = "sticky"

	ChangeRestart = "restart"
	ChangeIgnore  = "ignore"
	changeSignal  = "signal:"
)

// Waits before an ended worker is started again. The wait doubles each time. It begins again at firstBackoff
// after a worker has run for longer than steady.
const (
	firstBackoff = 100 * time.Millisecond
	lastBackoff  = 10 * time.Second
	steady       = 10 * time.Second
)

// barriers and layouts are what the values of --barrier and --layout mean.
var (
	barriers = map[string]balance.Mode{barrierOff: balance.Default, barrierIndex: balance.StrictIndex, barrierEpoch: balance.StrictEpoch}
	layouts  = map[string]balance.Layout{layoutContiguous: balance.Contiguous, layoutSticky: balance.Sticky}
)

// Arrange sets the mode and the layout of cfg from a line of pipe, which has the words of --barrier and --layout.
func Arrange(cfg *balance.Config, barrier, layout string) error {
	barrier, layout = cmp.Or(barrier, barrierIndex), cmp.Or(layout, layoutContiguous)
	if err := cli.Among(barrier, barrierOff, barrierIndex, barrierEpoch); err != nil {
		return exit.Usagef("\"barrier\": %q: %w", barrier, err)
	}
	if err := cli.Among(layout, layoutContiguous, layoutSticky); err != nil {
		return exit.Usagef("\"layout\": %q: %w", layout, err)
	}
	cfg.Mode, cfg.Layout = barriers[barrier], layouts[layout]
	return nil
}

// Flags are the flags of balance that are about its workers.
type Flags struct {
	onChange, stateFile, barrier, policy, layout string
	Settle, grace, Rejoin, probation             time.Duration
}

func (f *Flags) Bind(fs *pflag.FlagSet) {
	fs.StringVar(&f.onChange, "on-change", ChangeRestart, "what workers get on a change: restart, signal:`NAME` or ignore")
	fs.StringVar(&f.stateFile, "state-file", "", "keep the indices of all workers in `FILE`, as JSON")
	fs.Var(cli.OneOf(&f.barrier, barrierAuto, barrierOff, barrierIndex, barrierEpoch), "barrier", "start an index when its former holder has stopped: off, index, epoch (no two totals at once), or auto (index if --on-change is restart, else off)")
	fs.Lookup("barrier").NoOptDefVal = barrierIndex
	fs.Var(cli.OneOf(&f.policy, policyAlways, policyOnFailure, policyNever), "restart-policy", "start workers again that end: always, on-failure or never")
	fs.Var(cli.OneOf(&f.layout, layoutContiguous, layoutSticky), "layout", "how the indices lie: contiguous, or sticky (a change moves few)")
	fs.DurationVar(&f.Settle, "settle", balance.DefaultSettle, "how long members must be quiet before a change takes effect; 1s at most")
	fs.DurationVar(&f.grace, "grace", time.Second, "how long a worker may take to end before KILL; less than a third of --ttl, but for --barrier=off")
	fs.DurationVar(&f.probation, "probation", balance.DefaultProbation, "how long at most a PID that failed three times in a row gets nothing; 0: never")
	fs.DurationVar(&f.Rejoin, "rejoin", 0, "keep the place of this PID for so long after it has gone")
}

// Config sets the fields of cfg that the flags decide.
func (f *Flags) Config(cfg *balance.Config, fs *pflag.FlagSet, ttl time.Duration) error {
	cfg.Layout = f.Layout()
	if f.barrier == barrierAuto {
		f.barrier = barrierOff
		if f.onChange == ChangeRestart {
			f.barrier = barrierIndex
		}
	}
	cfg.Mode = barriers[f.barrier]
	if !fs.Changed("grace") {
		f.grace = min(f.grace, ttl/3-process.KillTime)
	}
	if f.grace < 0 || f.barrier != barrierOff && f.grace+process.KillTime > ttl/3 {
		return exit.Usagef("--grace %v: it must be less than a third of --ttl %v, by %v", f.grace, ttl, process.KillTime)
	}
	if f.stateFile != "" { // a wrong path must not show only after this process has joined
		if info, err := os.Stat(f.stateFile); err == nil && info.IsDir() {
			return exit.Usagef("--state-file %s: it is a directory", f.stateFile)
		}
		file, err := os.CreateTemp(filepath.Dir(f.stateFile), "."+filepath.Base(f.stateFile)+"-*")
		if err != nil {
			return exit.Usagef("--state-file: %w", err)
		}
		file.Close()
		os.Remove(file.Name())
	}
	// The workers get this long to stop before others can have their indices.
	cfg.Grace, cfg.Settle, cfg.Rejoin, cfg.Probation = f.grace+process.KillTime, f.Settle, f.Rejoin, f.LongestProbation()
	_, err := f.signal()
	return err
}

// LongestProbation returns Config.Probation. There 0 means the default, so it returns -1 for --probation 0.
func (f *Flags) LongestProbation() time.Duration {
	if f.probation == 0 {
		return -1
	}
	return f.probation
}

func (f *Flags) signal() (syscall.Signal, error) {
	name, ok := strings.CutPrefix(f.onChange, changeSignal)
	sig, known := process.SignalNamed(name)
	switch {
	case ok && known:
		return sig, nil
	case f.onChange == ChangeRestart, f.onChange == ChangeIgnore:
		return 0, nil
	}
	return 0, exit.Usagef("--on-change %q: choose restart, ignore, or signal:HUP (or INT, TERM, and USR1, USR2 where there are such)", f.onChange)
}

// A crew runs one command for each index of a share. The group's callbacks call its methods, one at a time.
type crew struct {
	app       *cli.App
	flags     *Flags
	signal    syscall.Signal
	argv, env []string
	pid       fabric.PID
	until     context.Context // ends when a signal ends the crew
	base      context.Context // the parent of the tenures; never ends

	joined chan struct{}             // closed when share and token are set
	share  func() balance.Share      // returns what the member has now
	token  func(int) (uint64, error) // returns the token of an index that the member has

	workers []*worker  // by local number; nil where there is no worker
	ended   chan error // capacity 1: why nothing is left to run
	once    sync.Once

	mu      sync.Mutex         // guards the fields below
	tenure  context.Context    // the context of the workers that were hired since the last loss
	stopAll context.CancelFunc // ends tenure
	running int                // workers that have not finished
	settled bool               // no change is under way, and there are indices
	done    bool               // a worker has finished
	code    int                // the exit code of the first worker that failed

	stopped bool  // a worker was stopped after until had ended
	verdict error // the first such worker's error, if any did not end well
}

// A worker is one place in the crew, with the command that runs there.
type worker struct {
	local, index int
	total        int // the total when it was hired
	duty         atomic.Pointer[duty]
	cancel       context.CancelFunc
	gone         chan struct{}
	child        atomic.Pointer[process.Child]
	finished     atomic.Bool // it ended, and will not be started again
}

// revoke stops the workers for these indices, and waits until they have stopped.
func (c *crew) revoke(_ context.Context, indices []int) {
	c.stop(func(w *worker) bool { return slices.Contains(indices, w.index) })
}

// stop stops all workers that match at the same time, and waits until they have stopped.
func (c *crew) stop(match func(*worker) bool) {
	var leaving []*worker
	for i, w := range c.workers {
		if w != nil && match(w) {
			w.cancel()
			leaving = append(leaving, w)
			c.workers[i] = nil
		}
	}
	for _, w := range leaving {
		<-w.gone
	}
}

// change adapts the crew to the share s.
func (c *crew) change(s balance.Share) {
	c.settle(false)
	if s.First < 0 || c.flags.onChange == ChangeRestart {
		c.stop(func(w *worker) bool {
			return s.First < 0 || !s.Has(w.index) || w.total != s.Total && !w.finished.Load()
		})
	}
	free := c.place(s)
	if err := c.writeState(s); err != nil {
		c.app.Log.Error("state file not written: workers that read it go by an older one", "err", err)
	}
	for _, w := range c.workers {
		if w == nil {
			continue
		}
		w.duty.Store(c.duty(w.local, w.index, s)) // for its next start
		if ch := w.child.Load(); ch != nil && c.signal != 0 {
			ch.Notify(c.signal)
		}
	}
	for _, index := range free {
		c.hire(index, s)
	}
	c.settle(s.First >= 0)
	c.app.Note("%v", s)
}

// duty returns what a worker does under s. If a name occurs twice in its environment, the last value counts.
func (c *crew) duty(local, index int, s balance.Share) *duty {
	env := append(slices.Clone(c.env),
		fmt.Sprint("FABRIC_WORKER_INDEX=", index), fmt.Sprint("FABRIC_WORKER_TOTAL=", s.Total),
		fmt.Sprint("FABRIC_WORKER_EPOCH=", s.Epoch), fmt.Sprint("FABRIC_WORKER_LOCAL=", local))
	return &duty{index, s.Total, env}
}

// place gives each worker that stays an index of s. It returns the indices that no worker has.
func (c *crew) place(s balance.Share) (free []int) {
	taken := map[int]bool{}
	for _, w := range c.workers {
		if w != nil && s.Has(w.index) {
			taken[w.index] = true
		}
	}
	for i := range s.Indices() {
		if !taken[i] {
			free = append(free, i)
		}
	}
	for _, w := range c.workers { // with --on-change restart, change has already stopped these
		if w != nil && !s.Has(w.index) && len(free) > 0 {
			w.index, free = free[0], free[1:]
		}
	}
	c.stop(func(w *worker) bool { return !s.Has(w.index) })
	return free
}

// hire starts a worker for index in the lowest free place.
func (c *crew) hire(index int, s balance.Share) {
	local := slices.Index(c.workers, nil)
	if local < 0 {
		local = len(c.workers)
		c.workers = append(c.workers, nil)
	}
	c.mu.Lock()
	if c.tenure == nil || c.tenure.Err() != nil {
		c.tenure, c.stopAll = context.WithCancel(c.base)
	}
	ctx, cancel := context.WithCancel(c.tenure)
	c.running++
	c.mu.Unlock()
	w := &worker{local: local, index: index, total: s.Total, cancel: cancel, gone: make(chan struct{})}
	w.duty.Store(c.duty(local, index, s))
	c.workers[local] = w
	go func() {
		defer close(w.gone)
		code, finished := c.run(ctx, w)
		w.finished.Store(finished)
		c.finish(code, finished)
	}()
}

// run runs one worker's command, again and again if the policy says so, until ctx ends
// or it has finished.
func (c *crew) run(ctx context.Context, w *worker) (code int, finished bool) {
	wait := firstBackoff
	for {
		began := time.Now()
		code, ok := c.runOnce(ctx, w)
		switch {
		case !ok:
			return 0, false
		case c.flags.policy == policyNever, c.flags.policy == policyOnFailure && code == exit.OK:
			return code, true
		case time.Since(began) > steady:
			wait = firstBackoff
		}
		c.app.Log.Warn("a worker ended, and will be started again", "worker", w.local, "code", code, "after", wait)
		if pause.For(ctx, wait) != nil {
			return 0, false
		}
		wait = min(2*wait, lastBackoff)
	}
}

// runOnce runs the command once. ok is false if ctx ended the command, or if the command could not be
// started.
func (c *crew) runOnce(ctx context.Context, w *worker) (code int, ok bool) {
	env, ok := c.admit(ctx, w)
	if !ok {
		return 0, false
	}
	ch, err := process.Start(c.app.Log, c.argv, env, nil, c.app.RawOut, c.app.RawErr)
	if err != nil {
		c.end(err)
		return 0, false
	}
	defer c.app.OnAbort(ch.Kill)()
	w.child.Store(ch)
	defer w.child.Store(nil)
	defer c.blame(ch)
	if ch.Await(ctx.Done(), c.flags.grace) {
		return ch.Code, ctx.Err() == nil
	}
	c.judge(ch)
	return 0, false
}

// judge records how a worker ended, if a signal had ended the crew.
func (c *crew) judge(ch *process.Child) {
	if c.until.Err() == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped, c.verdict = true, cmp.Or(c.verdict, ch.Result(c.until))
}

// outcome returns the result of a crew that a signal has ended. It is the result of the workers that were
// stopped, or the signal if there were none.
func (c *crew) outcome() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stopped {
		return context.Cause(c.until)
	}
	return c.verdict
}

// finish records that a worker was stopped, or has finished its work.
func (c *crew) finish(code int, finished bool) {
	c.mu.Lock()
	c.running--
	if finished {
		c.done, c.code = true, cmp.Or(c.code, code)
	}
	c.mu.Unlock()
	c.look()
}

// settle records whether the crew is complete.
func (c *crew) settle(settled bool) {
	c.mu.Lock()
	c.settled = settled && (c.tenure == nil || c.tenure.Err() == nil)
	c.mu.Unlock()
	c.look()
}

// look ends the crew if it is complete and all its workers have finished.
func (c *crew) look() {
	c.mu.Lock()
	over, code := c.settled && c.done && c.running == 0, c.code
	c.mu.Unlock()
	switch {
	case over && code == exit.OK:
		c.end(nil)
	case over:
		c.end(&exit.Error{Code: code})
	}
}

// end makes the crew end with err. Only the first call counts.
func (c *crew) end(err error) {
	c.once.Do(func() { c.ended <- err })
}

// Work runs argv for each index, until a signal comes, the node ends, or nothing is left to run.
func Work(ctx context.Context, a *cli.App, ep cli.Endpoint, cfg balance.Config, f *Flags, argv []string) error {
	signal, err := f.signal()
	if err == nil {
		err = process.Look(argv[0])
	}
	if err != nil {
		return err
	}
	ncfg := a.Config(ep, false)
	ncfg.Inbox = fabric.Inbox{Off: true}
	node, err := a.Join(ctx, ncfg)
	if err != nil {
		return exit.Interrupted(ctx, err)
	}
	defer a.NoteOutages(ctx, node)()
	c := &crew{
		app: a, flags: f, signal: signal, argv: argv, pid: node.PID(), until: ctx, base: context.WithoutCancel(ctx),
		env: append(os.Environ(), "FABRIC_PID="+string(node.PID())), ended: make(chan error, 1),
		joined: make(chan struct{}),
	}
	if err := c.writeState(balance.Share{First: -1}); err != nil { // a former run may have left a state file
		return errors.Join(exit.Usagef("--state-file: %w", err), a.Leave(ctx, node, a.Opts.Timeout))
	}
	cfg.OnChange = c.change
	if cfg.Mode != balance.Default {
		cfg.OnRevoke = c.revoke
	}
	limited, cancel := context.WithTimeout(ctx, a.Opts.Timeout+3*a.Opts.TTL)
	g, err := balance.Join(limited, node, cfg)
	cancel()
	guarding, stop := context.WithCancel(c.base)
	var guard sync.WaitGroup
	if err == nil {
		c.begin(g.Share, g.Token)
		guard.Go(func() { c.guard(guarding, g) })
		err = c.await(ctx, g)
	} else if ctx.Err() != nil {
		err = nil
	}
	a.Note("stopping the workers")
	leaveErr := a.Leave(ctx, node, a.Opts.Timeout+f.grace+process.KillTime)
	if leaveErr != nil {
		a.Abort() // the callbacks could not stop the workers in time
	}
	stop()
	guard.Wait()
	if ctx.Err() != nil {
		err = cmp.Or(err, c.outcome())
	}
	return cmp.Or(err, leaveErr)
}

// await waits until ctx, the crew or the group ends.
func (c *crew) await(ctx context.Context, g *balance.Group) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-c.ended:
		return err
	case <-g.Context().Done():
		return &exit.Error{Code: exit.Lost, Err: fmt.Errorf("the place in the group is lost: %w", context.Cause(g.Context()))}
	}
}

// Layout returns the value of --layout.
func (f *Flags) Layout() balance.Layout { return layouts[f.layout] }
