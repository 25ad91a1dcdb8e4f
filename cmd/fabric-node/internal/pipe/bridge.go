package pipe

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
)

// MaxCommandsInFlight is how many lines are worked on at a time. If there are as many, the next waits until one is
// done.
const MaxCommandsInFlight = 4096

// bytesPerPermit bounds the memory of those lines: a long line counts once more for each orderBytes that it has.
const bytesPerPermit = 16 << 10

// maxUnreadBytes is how many bytes of events may wait for the program. While there are more, its next line waits.
const maxUnreadBytes = 64 << 20

var (
	errLeaving         = errors.New("fabric-node is leaving, and begins nothing new")
	errShutdownTimeout = fmt.Errorf("fabric-node was told to end, and has waited for --timeout: %w", context.DeadlineExceeded)
)

// A bridge is a member that does what a program orders.
type bridge struct {
	app           *cli.App
	node          *fabric.Node
	member        *events.Member
	output        *cli.AsyncWriter
	grace         time.Duration
	maxUnanswered int // how many messages may await the program's answers; 0: any number

	commandCtx     context.Context // the context of the work that the program has ordered
	cancelCommands context.CancelCauseFunc
	commandPermits chan struct{} // capacity MaxOrders: holds the tokens of each line that is worked on
	queues         serialQueues
	streamWriteSem chan struct{} // capacity 1: has a token while a message of a stream waits for room in the outlet

	roleCtx        context.Context // ends when the member must no longer take part in anything
	cancelRoles    context.CancelFunc
	roleGoroutines sync.WaitGroup // waits for the parts

	receiveCtx    context.Context // ends when no more messages are received
	stopReceiving context.CancelFunc

	programGone     chan struct{} // closed when the program is gone, or can no longer write lines
	programGoneOnce sync.Once

	mu            sync.Mutex // guards the fields below
	grants        *grantTable
	grantsChanged chan struct{} // closed when the book has changed
	roles         map[role]*activeRole
}

// newBridge joins the fabric for a program that reads from w.
func newBridge(ctx context.Context, a *cli.App, ep cli.Endpoint, f *pipeFlags, w io.Writer) (*bridge, error) {
	b := &bridge{
		app: a, grace: f.grace, maxUnanswered: f.maxUnanswered, commandPermits: make(chan struct{}, MaxCommandsInFlight), programGone: make(chan struct{}),
		grants: newGrantTable(), grantsChanged: make(chan struct{}), roles: map[role]*activeRole{}, streamWriteSem: make(chan struct{}, 1),
	}
	cfg := a.Config(ep, false)
	cfg.Meta, cfg.Mailbox.On = f.meta, f.mailbox
	cfg.OnUndeliverable = func(u fabric.Undeliverable) {
		b.emit(UndeliverableEvent{Type: "undeliverable", To: u.To, Error: b.errorBody(u)})
	}
	node, err := a.Join(ctx, cfg)
	if err != nil {
		return nil, err
	}
	base := context.WithoutCancel(ctx) // after a signal the program still has things to put in order
	b.node, b.output = node, cli.NewAsyncWriter(w, nil)
	b.member = events.NewMember(base, a, node, events.New(b.output, false))
	b.commandCtx, b.cancelCommands = context.WithCancelCause(base)
	b.roleCtx, b.cancelRoles = context.WithCancel(base)
	b.receiveCtx, b.stopReceiving = context.WithCancel(base)
	b.emit(b.member.Joined(node.Incarnation()))
	return b, nil
}

func (b *bridge) emit(ev events.Event) { b.member.Emit(ev) }

// updateGrants changes the book, and wakes those that wait for news.
func (b *bridge) updateGrants(change func(*grantTable)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(b.grants)
	close(b.grantsChanged)
	b.grantsChanged = make(chan struct{})
}

// markProgramGone notes that the program is gone, and its work with it.
func (b *bridge) markProgramGone() {
	b.programGoneOnce.Do(func() {
		b.updateGrants((*grantTable).close)
		close(b.programGone)
	})
}

// readCommands carries out the lines of the program, until there are no more.
func (b *bridge) readCommands(in io.Reader) {
	for line, err := range readLines(bufio.NewReaderSize(in, 64<<10), maxLine) {
		if err != nil {
			b.emitResult(&command{}, Result{}, exit.Usagef("%w", err))
		} else {
			b.dispatchLine(line)
		}
		_ = b.output.Await(b.commandCtx, maxUnreadBytes) // run notices if the program no longer reads
	}
}

func (b *bridge) dispatchLine(line []byte) {
	cmd, do, err := parseCommand(line)
	if err == nil {
		b.updateGrants(func(table *grantTable) { err = table.reserveID(string(cmd.ID)) })
	}
	if err != nil {
		b.emitResult(cmd, Result{}, err)
		return
	}
	do(b, cmd)
}

// finishCommand is like result, for a line that the book knows. It also frees the line's id.
func (b *bridge) finishCommand(cmd *command, r Result, err error) {
	if cmd.ID != "" {
		b.updateGrants(func(table *grantTable) { table.releaseID(string(cmd.ID)) })
	}
	b.emitResult(cmd, r, err)
}

// emitResult tells the program what became of a line, if the line has an id or has failed.
func (b *bridge) emitResult(cmd *command, r Result, err error) {
	if cmd.ID == "" && err == nil {
		return
	}
	r.Type, r.ID = "result", cmd.ID
	if err != nil {
		r.Error = b.errorBody(err)
	}
	b.emit(r)
}

func (b *bridge) errorBody(err error) *cli.ErrorBody {
	return &cli.ErrorBody{Code: exit.Code(err), Message: cli.Shorten(b.app.Redact(err.Error())), Hint: b.app.Redact(b.app.Hint(err))}
}

// enqueue works on a line concurrently with others, but after the earlier lines in the same lane.
func (b *bridge) enqueue(lane string, cmd *command, limit time.Duration, f func(context.Context) (Result, error)) {
	b.acquirePermits(cmd)
	if !b.queues.run(lane, func() { b.execute(cmd, limit, f) }) {
		b.releasePermits(cmd)
		b.finishCommand(cmd, Result{}, errLeaving)
	}
}

func (cmd *command) permits() int { return min(1+cmd.size/bytesPerPermit, MaxCommandsInFlight) }

// acquirePermits waits until p.room has a place for o. Only the goroutine that reads the lines calls it.
func (b *bridge) acquirePermits(cmd *command) {
	for range cmd.permits() {
		b.commandPermits <- struct{}{}
	}
}

func (b *bridge) releasePermits(cmd *command) {
	for range cmd.permits() {
		<-b.commandPermits
	}
}

// execute works on a line that has a place in p.room.
func (b *bridge) execute(cmd *command, limit time.Duration, f func(context.Context) (Result, error)) {
	defer b.releasePermits(cmd)
	ctx, cancel := context.WithTimeout(b.commandCtx, limit)
	defer cancel()
	r, err := f(ctx)
	if errors.Is(err, context.Canceled) && !errors.Is(err, errShutdownTimeout) && context.Cause(ctx) == errShutdownTimeout {
		err = fmt.Errorf("%w: %w", errShutdownTimeout, err)
	}
	b.finishCommand(cmd, r, err)
}

// run takes part until the program, the node or ctx ends. It then waits until the program has stopped its
// work, gives back what the program held, and leaves.
func (b *bridge) run(ctx context.Context) error {
	b.member.WatchNode()
	b.member.RefuseFiles()
	b.member.Read(b.receiveMessages)
	select {
	case <-b.programGone:
	case <-ctx.Done():
	case <-b.member.Context().Done(): // nobody reads the events
	case <-b.node.Context().Done():
	}
	b.emit(LeavingEvent{Type: "leaving"})
	if b.output.Await(ctx, cli.MaxBuffered) != nil { // nobody would read the results
		b.cancelCommands(nil)
	}
	b.mu.Lock()
	b.grants.leaving = ctx.Err() != nil || b.node.Context().Err() != nil // otherwise the program has ended by itself
	b.cancelRoles()
	b.mu.Unlock()
	b.roleGoroutines.Wait()
	b.stopReceiving()
	// After a signal, the program's answers and the lines that are under way have one --timeout together.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(b.app.Opts.Timeout, func() { b.cancelCommands(errShutdownTimeout) }) })()
	b.awaitAnswers()
	b.queues.close()
	b.cancelCommands(nil)
	b.member.End(cmp.Or(context.Cause(b.node.Context()), events.ErrDone))
	err := b.member.Wait(ctx)
	return errors.Join(err, b.output.Close(b.app.Opts.Timeout))
}

// awaitAnswers waits up to --timeout for the program to answer the messages that it has.
func (b *bridge) awaitAnswers() {
	limit := time.NewTimer(b.app.Opts.Timeout)
	defer limit.Stop()
	for {
		b.mu.Lock()
		open, news := b.grants.countUnanswered(), b.grantsChanged
		b.mu.Unlock()
		if open == 0 {
			return
		}
		select {
		case <-news:
		case <-limit.C:
			return
		case <-b.node.Context().Done():
			return
		}
	}
}

// serialQueues run functions concurrently, but those of the same lane one after the other. Functions of the lane ""
// are not ordered.
type serialQueues struct {
	running sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	tails  map[string]chan struct{}
	closed bool
}

// run starts f in the lane. It returns false if the lanes are closed.
func (q *serialQueues) run(lane string, f func()) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return false
	}
	if lane == "" {
		q.running.Go(f)
		return true
	}
	if q.tails == nil {
		q.tails = map[string]chan struct{}{}
	}
	before, done := q.tails[lane], make(chan struct{})
	q.tails[lane] = done
	q.running.Go(func() {
		if before != nil {
			<-before
		}
		f()
		q.mu.Lock()
		if q.tails[lane] == done {
			delete(q.tails, lane)
		}
		q.mu.Unlock()
		close(done)
	})
	return true
}

// close lets no more functions start, and waits for those that have been started.
func (q *serialQueues) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.running.Wait()
}
