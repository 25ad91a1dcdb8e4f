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
	signalPrefix  = "signal:"
)

// Waits before an ended worker is started again. The wait doubles each time. It begins again at firstBackoff
// after a worker has run for longer than steady.
const (
	minRestartDelay = 100 * time.Millisecond
	maxRestartDelay = 10 * time.Second
	stableUptime    = 10 * time.Second
)

// barriers and layouts are what the values of --barrier and --layout mean.
var (
	barriers = map[string]balance.Mode{barrierOff: balance.Default, barrierIndex: balance.StrictIndex, barrierEpoch: balance.StrictEpoch}
	layouts  = map[string]balance.Layout{layoutContiguous: balance.Contiguous, layoutSticky: balance.Sticky}
)

// SetModeAndLayout sets the mode and the layout of cfg from a line of pipe, which has the words of --barrier and --layout.
func SetModeAndLayout(cfg *balance.Config, barrier, layout string) error {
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
	onChange, stateFile, barrier, restartPolicy, layout string
	Settle, grace, Rejoin, probation                    time.Duration
}

func (f *Flags) Bind(fs *pflag.FlagSet) {
	fs.StringVar(&f.onChange, "on-change", ChangeRestart, "what workers get on a change: restart, signal:`NAME` or ignore")
	fs.StringVar(&f.stateFile, "state-file", "", "keep the indices of all workers in `FILE`, as JSON")
	fs.Var(cli.OneOf(&f.barrier, barrierAuto, barrierOff, barrierIndex, barrierEpoch), "barrier", "start an index when its former holder has stopped: off, index, epoch (no two totals at once), or auto (index if --on-change is restart, else off)")
	fs.Lookup("barrier").NoOptDefVal = barrierIndex
	fs.Var(cli.OneOf(&f.restartPolicy, policyAlways, policyOnFailure, policyNever), "restart-policy", "start workers again that end: always, on-failure or never")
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
	_, err := f.parseChangeSignal()
	return err
}

// LongestProbation returns Config.Probation. There 0 means the default, so it returns -1 for --probation 0.
func (f *Flags) LongestProbation() time.Duration {
	if f.probation == 0 {
		return -1
	}
	return f.probation
}

func (f *Flags) parseChangeSignal() (syscall.Signal, error) {
	name, ok := strings.CutPrefix(f.onChange, signalPrefix)
	sig, known := process.SignalNamed(name)
	switch {
	case ok && known:
		return sig, nil
	case f.onChange == ChangeRestart, f.onChange == ChangeIgnore:
		return 0, nil
	}
	return 0, exit.Usagef("--on-change %q: choose restart, ignore, or signal:HUP (or INT, TERM, and USR1, USR2 where there are such)", f.onChange)
}

// A pool runs one command for each index of a share. The group's callbacks call its methods, one at a time.
type pool struct {
	app          *cli.App
	flags        *Flags
	changeSignal syscall.Signal
	argv, env    []string
	pid          fabric.PID
	signalCtx    context.Context // ends when a signal ends the crew
	baseCtx      context.Context // the parent of the tenures; never ends

	joined chan struct{}             // closed when share and token are set
	share  func() balance.Share      // returns what the member has now
	token  func(int) (uint64, error) // returns the token of an index that the member has

	workers    []*worker  // by local number; nil where there is no worker
	result     chan error // capacity 1: why nothing is left to run
	resultOnce sync.Once

	mu               sync.Mutex         // guards the fields below
	workersCtx       context.Context    // the context of the workers that were hired since the last loss
	cancelWorkers    context.CancelFunc // ends tenure
	running          int                // workers that have not finished
	stable           bool               // no change is under way, and there are indices
	anyFinished      bool               // a worker has finished
	firstFailureCode int                // the exit code of the first worker that failed

	stoppedAfterSignal bool  // a worker was stopped after until had ended
	stopErr            error // the first such worker's error, if any did not end well
}

// A worker is one place in the crew, with the command that runs there.
type worker struct {
	local, index int
	total        int // the total when it was hired
	assignment   atomic.Pointer[assignment]
	cancel       context.CancelFunc
	exited       chan struct{}
	child        atomic.Pointer[process.Child]
	finished     atomic.Bool // it ended, and will not be started again
}

// revoke stops the workers for these indices, and waits until they have stopped.
func (p *pool) revoke(_ context.Context, indices []int) {
	p.stopWorkers(func(w *worker) bool { return slices.Contains(indices, w.index) })
}

// stopWorkers stops all workers that match at the same time, and waits until they have stopped.
func (p *pool) stopWorkers(match func(*worker) bool) {
	var leaving []*worker
	for i, w := range p.workers {
		if w != nil && match(w) {
			w.cancel()
			leaving = append(leaving, w)
			p.workers[i] = nil
		}
	}
	for _, w := range leaving {
		<-w.exited
	}
}

// applyShare adapts the crew to the share s.
func (p *pool) applyShare(s balance.Share) {
	p.setStable(false)
	if s.First < 0 || p.flags.onChange == ChangeRestart {
		p.stopWorkers(func(w *worker) bool {
			return s.First < 0 || !s.Has(w.index) || w.total != s.Total && !w.finished.Load()
		})
	}
	free := p.reassignWorkers(s)
	if err := p.writeState(s); err != nil {
		p.app.Log.Error("state file not written: workers that read it go by an older one", "err", err)
	}
	for _, w := range p.workers {
		if w == nil {
			continue
		}
		w.assignment.Store(p.newAssignment(w.local, w.index, s)) // for its next start
		if ch := w.child.Load(); ch != nil && p.changeSignal != 0 {
			ch.Notify(p.changeSignal)
		}
	}
	for _, index := range free {
		p.startWorker(index, s)
	}
	p.setStable(s.First >= 0)
	p.app.Note("%v", s)
}

// newAssignment returns what a worker does under s. If a name occurs twice in its environment, the last value counts.
func (p *pool) newAssignment(local, index int, s balance.Share) *assignment {
	env := append(slices.Clone(p.env),
		fmt.Sprint("FABRIC_WORKER_INDEX=", index), fmt.Sprint("FABRIC_WORKER_TOTAL=", s.Total),
		fmt.Sprint("FABRIC_WORKER_EPOCH=", s.Epoch), fmt.Sprint("FABRIC_WORKER_LOCAL=", local))
	return &assignment{index, s.Total, env}
}

// reassignWorkers gives each worker that stays an index of s. It returns the indices that no worker has.
func (p *pool) reassignWorkers(s balance.Share) (free []int) {
	taken := map[int]bool{}
	for _, w := range p.workers {
		if w != nil && s.Has(w.index) {
			taken[w.index] = true
		}
	}
	for i := range s.Indices() {
		if !taken[i] {
			free = append(free, i)
		}
	}
	for _, w := range p.workers { // with --on-change restart, change has already stopped these
		if w != nil && !s.Has(w.index) && len(free) > 0 {
			w.index, free = free[0], free[1:]
		}
	}
	p.stopWorkers(func(w *worker) bool { return !s.Has(w.index) })
	return free
}

// startWorker starts a worker for index in the lowest free place.
func (p *pool) startWorker(index int, s balance.Share) {
	local := slices.Index(p.workers, nil)
	if local < 0 {
		local = len(p.workers)
		p.workers = append(p.workers, nil)
	}
	p.mu.Lock()
	if p.workersCtx == nil || p.workersCtx.Err() != nil {
		p.workersCtx, p.cancelWorkers = context.WithCancel(p.baseCtx)
	}
	ctx, cancel := context.WithCancel(p.workersCtx)
	p.running++
	p.mu.Unlock()
	w := &worker{local: local, index: index, total: s.Total, cancel: cancel, exited: make(chan struct{})}
	w.assignment.Store(p.newAssignment(local, index, s))
	p.workers[local] = w
	go func() {
		defer close(w.exited)
		code, finished := p.superviseWorker(ctx, w)
		w.finished.Store(finished)
		p.recordWorkerExit(code, finished)
	}()
}

// superviseWorker runs one worker's command, again and again if the policy says so, until ctx ends
// or it has finished.
func (p *pool) superviseWorker(ctx context.Context, w *worker) (code int, finished bool) {
	wait := minRestartDelay
	for {
		began := time.Now()
		code, ok := p.runOnce(ctx, w)
		switch {
		case !ok:
			return 0, false
		case p.flags.restartPolicy == policyNever, p.flags.restartPolicy == policyOnFailure && code == exit.OK:
			return code, true
		case time.Since(began) > stableUptime:
			wait = minRestartDelay
		}
		p.app.Log.Warn("a worker ended, and will be started again", "worker", w.local, "code", code, "after", wait)
		if pause.For(ctx, wait) != nil {
			return 0, false
		}
		wait = min(2*wait, maxRestartDelay)
	}
}

// runOnce runs the command once. ok is false if ctx ended the command, or if the command could not be
// started.
func (p *pool) runOnce(ctx context.Context, w *worker) (code int, ok bool) {
	env, ok := p.awaitOwnership(ctx, w)
	if !ok {
		return 0, false
	}
	ch, err := process.Start(p.app.Log, p.argv, env, nil, p.app.RawOut, p.app.RawErr)
	if err != nil {
		p.end(err)
		return 0, false
	}
	defer p.app.OnAbort(ch.Kill)()
	w.child.Store(ch)
	defer w.child.Store(nil)
	defer p.endIfUnkillable(ch)
	if ch.Await(ctx.Done(), p.flags.grace) {
		return ch.Code, ctx.Err() == nil
	}
	p.recordStopResult(ch)
	return 0, false
}

// recordStopResult records how a worker ended, if a signal had ended the crew.
func (p *pool) recordStopResult(ch *process.Child) {
	if p.signalCtx.Err() == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stoppedAfterSignal, p.stopErr = true, cmp.Or(p.stopErr, ch.Result(p.signalCtx))
}

// resultAfterSignal returns the result of a crew that a signal has ended. It is the result of the workers that were
// stopped, or the signal if there were none.
func (p *pool) resultAfterSignal() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.stoppedAfterSignal {
		return context.Cause(p.signalCtx)
	}
	return p.stopErr
}

// recordWorkerExit records that a worker was stopped, or has finished its work.
func (p *pool) recordWorkerExit(code int, finished bool) {
	p.mu.Lock()
	p.running--
	if finished {
		p.anyFinished, p.firstFailureCode = true, cmp.Or(p.firstFailureCode, code)
	}
	p.mu.Unlock()
	p.endIfAllFinished()
}

// setStable records whether the crew is complete.
func (p *pool) setStable(settled bool) {
	p.mu.Lock()
	p.stable = settled && (p.workersCtx == nil || p.workersCtx.Err() == nil)
	p.mu.Unlock()
	p.endIfAllFinished()
}

// endIfAllFinished ends the crew if it is complete and all its workers have finished.
func (p *pool) endIfAllFinished() {
	p.mu.Lock()
	over, code := p.stable && p.anyFinished && p.running == 0, p.firstFailureCode
	p.mu.Unlock()
	switch {
	case over && code == exit.OK:
		p.end(nil)
	case over:
		p.end(&exit.Error{Code: code})
	}
}

// end makes the crew end with err. Only the first call counts.
func (p *pool) end(err error) {
	p.resultOnce.Do(func() { p.result <- err })
}

// Run runs argv for each index, until a signal comes, the node ends, or nothing is left to run.
func Run(ctx context.Context, a *cli.App, ep cli.Endpoint, cfg balance.Config, f *Flags, argv []string) error {
	signal, err := f.parseChangeSignal()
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
	p := &pool{
		app: a, flags: f, changeSignal: signal, argv: argv, pid: node.PID(), signalCtx: ctx, baseCtx: context.WithoutCancel(ctx),
		env: append(os.Environ(), "FABRIC_PID="+string(node.PID())), result: make(chan error, 1),
		joined: make(chan struct{}),
	}
	if err := p.writeState(balance.Share{First: -1}); err != nil { // a former run may have left a state file
		return errors.Join(exit.Usagef("--state-file: %w", err), a.Leave(ctx, node, a.Opts.Timeout))
	}
	cfg.OnChange = p.applyShare
	if cfg.Mode != balance.Default {
		cfg.OnRevoke = p.revoke
	}
	limited, cancel := context.WithTimeout(ctx, a.Opts.Timeout+3*a.Opts.TTL)
	g, err := balance.Join(limited, node, cfg)
	cancel()
	guarding, stop := context.WithCancel(p.baseCtx)
	var guard sync.WaitGroup
	if err == nil {
		p.attachGroup(g.Share, g.Token)
		guard.Go(func() { p.watchForLoss(guarding, g) })
		err = p.waitForEnd(ctx, g)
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
		err = cmp.Or(err, p.resultAfterSignal())
	}
	return cmp.Or(err, leaveErr)
}

// waitForEnd waits until ctx, the crew or the group ends.
func (p *pool) waitForEnd(ctx context.Context, g *balance.Group) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-p.result:
		return err
	case <-g.Context().Done():
		return &exit.Error{Code: exit.Lost, Err: fmt.Errorf("the place in the group is lost: %w", context.Cause(g.Context()))}
	}
}

// Layout returns the value of --layout.
func (f *Flags) Layout() balance.Layout { return layouts[f.layout] }
