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

// MaxOrders is how many lines are worked on at a time. If there are as many, the next waits until one is
// done.
const MaxOrders = 4096

// orderBytes bounds the memory of those lines: a long line counts once more for each orderBytes that it has.
const orderBytes = 16 << 10

// maxUnread is how many bytes of events may wait for the program. While there are more, its next line waits.
const maxUnread = 64 << 20

var (
	errLeaving = errors.New("fabric-node is leaving, and begins nothing new")
	errTooLate = fmt.Errorf("fabric-node was told to end, and has waited for --timeout: %w", context.DeadlineExceeded)
)

// A piper is a member that does what a program orders.
type piper struct {
	app    *cli.App
	node   *fabric.Node
	m      *events.Member
	outlet *cli.AsyncWriter
	grace  time.Duration
	atOnce int // how many messages may await the program's answers; 0: any number

	orders  context.Context // the context of the work that the program has ordered
	abandon context.CancelCauseFunc
	room    chan struct{} // capacity MaxOrders: holds the tokens of each line that is worked on
	lanes   lanes
	feeding chan struct{} // capacity 1: has a token while a message of a stream waits for room in the outlet

	parts  context.Context // ends when the member must no longer take part in anything
	retire context.CancelFunc
	acting sync.WaitGroup // waits for the parts

	taking context.Context // ends when no more messages are received
	hush   context.CancelFunc

	over   chan struct{} // closed when the program is gone, or can no longer write lines
	ending sync.Once

	mu     sync.Mutex // guards the fields below
	book   *ledger
	news   chan struct{} // closed when the book has changed
	active map[role]*part
}

// newPiper joins the fabric for a program that reads from w.
func newPiper(ctx context.Context, a *cli.App, ep cli.Endpoint, f *pipeFlags, w io.Writer) (*piper, error) {
	p := &piper{
		app: a, grace: f.grace, atOnce: f.atOnce, room: make(chan struct{}, MaxOrders), over: make(chan struct{}),
		book: newLedger(), news: make(chan struct{}), active: map[role]*part{}, feeding: make(chan struct{}, 1),
	}
	cfg := a.Config(ep, false)
	cfg.Meta, cfg.Mailbox.On = f.meta, f.mailbox
	cfg.OnUndeliverable = func(u fabric.Undeliverable) {
		p.emit(UndeliverableEvent{Type: "undeliverable", To: u.To, Error: p.explain(u)})
	}
	node, err := a.Join(ctx, cfg)
	if err != nil {
		return nil, err
	}
	base := context.WithoutCancel(ctx) // after a signal the program still has things to put in order
	p.node, p.outlet = node, cli.NewAsyncWriter(w, nil)
	p.m = events.NewMember(base, a, node, events.New(p.outlet, false))
	p.orders, p.abandon = context.WithCancelCause(base)
	p.parts, p.retire = context.WithCancel(base)
	p.taking, p.hush = context.WithCancel(base)
	p.emit(p.m.Joined(node.Incarnation()))
	return p, nil
}

func (p *piper) emit(ev events.Event) { p.m.Emit(ev) }

// record changes the book, and wakes those that wait for news.
func (p *piper) record(change func(*ledger)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(p.book)
	close(p.news)
	p.news = make(chan struct{})
}

// end notes that the program is gone, and its work with it.
func (p *piper) end() {
	p.ending.Do(func() {
		p.record((*ledger).close)
		close(p.over)
	})
}

// listen carries out the lines of the program, until there are no more.
func (p *piper) listen(in io.Reader) {
	for line, err := range readLines(bufio.NewReaderSize(in, 64<<10), maxLine) {
		if err != nil {
			p.result(&order{}, Result{}, exit.Usagef("%w", err))
		} else {
			p.obey(line)
		}
		_ = p.outlet.Await(p.orders, maxUnread) // run notices if the program no longer reads
	}
}

func (p *piper) obey(line []byte) {
	o, do, err := readOrder(line)
	if err == nil {
		p.record(func(l *ledger) { err = l.begin(string(o.ID)) })
	}
	if err != nil {
		p.result(o, Result{}, err)
		return
	}
	do(p, o)
}

// conclude is like result, for a line that the book knows. It also frees the line's id.
func (p *piper) conclude(o *order, r Result, err error) {
	if o.ID != "" {
		p.record(func(l *ledger) { l.end(string(o.ID)) })
	}
	p.result(o, r, err)
}

// result tells the program what became of a line, if the line has an id or has failed.
func (p *piper) result(o *order, r Result, err error) {
	if o.ID == "" && err == nil {
		return
	}
	r.Type, r.ID = "result", o.ID
	if err != nil {
		r.Error = p.explain(err)
	}
	p.emit(r)
}

func (p *piper) explain(err error) *cli.ErrorBody {
	return &cli.ErrorBody{Code: exit.Code(err), Message: cli.Shorten(p.app.Redact(err.Error())), Hint: p.app.Redact(p.app.Hint(err))}
}

// later works on a line concurrently with others, but after the earlier lines in the same lane.
func (p *piper) later(lane string, o *order, limit time.Duration, f func(context.Context) (Result, error)) {
	p.enter(o)
	if !p.lanes.run(lane, func() { p.workOn(o, limit, f) }) {
		p.free(o)
		p.conclude(o, Result{}, errLeaving)
	}
}

func (o *order) tokens() int { return min(1+o.size/orderBytes, MaxOrders) }

// enter waits until p.room has a place for o. Only the goroutine that reads the lines calls it.
func (p *piper) enter(o *order) {
	for range o.tokens() {
		p.room <- struct{}{}
	}
}

func (p *piper) free(o *order) {
	for range o.tokens() {
		<-p.room
	}
}

// workOn works on a line that has a place in p.room.
func (p *piper) workOn(o *order, limit time.Duration, f func(context.Context) (Result, error)) {
	defer p.free(o)
	ctx, cancel := context.WithTimeout(p.orders, limit)
	defer cancel()
	r, err := f(ctx)
	if errors.Is(err, context.Canceled) && !errors.Is(err, errTooLate) && context.Cause(ctx) == errTooLate {
		err = fmt.Errorf("%w: %w", errTooLate, err)
	}
	p.conclude(o, r, err)
}

// run takes part until the program, the node or ctx ends. It then waits until the program has stopped its
// work, gives back what the program held, and leaves.
func (p *piper) run(ctx context.Context) error {
	p.m.WatchNode()
	p.m.RefuseFiles()
	p.m.Read(p.receive)
	select {
	case <-p.over:
	case <-ctx.Done():
	case <-p.m.Context().Done(): // nobody reads the events
	case <-p.node.Context().Done():
	}
	p.emit(LeavingEvent{Type: "leaving"})
	if p.outlet.Await(ctx, cli.MaxBuffered) != nil { // nobody would read the results
		p.abandon(nil)
	}
	p.mu.Lock()
	p.book.leaving = ctx.Err() != nil || p.node.Context().Err() != nil // otherwise the program has ended by itself
	p.retire()
	p.mu.Unlock()
	p.acting.Wait()
	p.hush()
	// After a signal, the program's answers and the lines that are under way have one --timeout together.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(p.app.Opts.Timeout, func() { p.abandon(errTooLate) }) })()
	p.awaitAnswers()
	p.lanes.close()
	p.abandon(nil)
	p.m.End(cmp.Or(context.Cause(p.node.Context()), events.ErrDone))
	err := p.m.Wait(ctx)
	return errors.Join(err, p.outlet.Close(p.app.Opts.Timeout))
}

// awaitAnswers waits up to --timeout for the program to answer the messages that it has.
func (p *piper) awaitAnswers() {
	limit := time.NewTimer(p.app.Opts.Timeout)
	defer limit.Stop()
	for {
		p.mu.Lock()
		open, news := p.book.unanswered(), p.news
		p.mu.Unlock()
		if open == 0 {
			return
		}
		select {
		case <-news:
		case <-limit.C:
			return
		case <-p.node.Context().Done():
			return
		}
	}
}

// lanes run functions concurrently, but those of the same lane one after the other. Functions of the lane ""
// are not ordered.
type lanes struct {
	work sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	last   map[string]chan struct{}
	closed bool
}

// run starts f in the lane. It returns false if the lanes are closed.
func (l *lanes) run(lane string, f func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return false
	}
	if lane == "" {
		l.work.Go(f)
		return true
	}
	if l.last == nil {
		l.last = map[string]chan struct{}{}
	}
	before, done := l.last[lane], make(chan struct{})
	l.last[lane] = done
	l.work.Go(func() {
		if before != nil {
			<-before
		}
		f()
		l.mu.Lock()
		if l.last[lane] == done {
			delete(l.last, lane)
		}
		l.mu.Unlock()
		close(done)
	})
	return true
}

// close lets no more functions start, and waits for those that have been started.
func (l *lanes) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.work.Wait()
}
