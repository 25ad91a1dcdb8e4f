package cli

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
)

// MaxBuffered is how many bytes should wait for a slow reader at most.
const MaxBuffered = 256 << 10

// FlushTime bounds how long the end of the process waits for a reader of lines that it may lose.
const FlushTime = time.Second

// An AsyncWriter passes lines on to a writer that may stall, as a pipe does that nobody reads. Write never waits. An Outlet
// is safe for concurrent use.
type AsyncWriter struct {
	w    io.Writer                  // used only by the goroutine that runs pass
	lost func(lines int, err error) // nil: no line may be lost

	mu      sync.Mutex // guards the fields below
	waiting []byte
	writing int           // how many bytes are being written now
	dropped int           // lines that lost has not been told of
	err     error         // nothing is written after it
	news    chan struct{} // closed when one of the fields above has changed
}

// NewAsyncWriter returns an Outlet to w. The caller must close it.
//
// If lost is nil, the Outlet keeps all lines, and the caller must call Await to bound them. After an error of w, Write
// fails. Otherwise Write never fails, and drops lines while OutletRoom bytes wait. Then lost learns how many lines were
// dropped, or the error of w. Only lost may write to w beside the Outlet.
func NewAsyncWriter(w io.Writer, lost func(lines int, err error)) *AsyncWriter {
	o := &AsyncWriter{w: w, lost: lost, news: make(chan struct{})}
	go o.pass()
	return o
}

// stderrOutlet returns an Outlet to stderr that says how many lines it has dropped. There is no place to report that
// stderr fails.
func stderrOutlet(w io.Writer) *AsyncWriter {
	return NewAsyncWriter(w, func(lines int, err error) {
		if err == nil {
			fmt.Fprintf(w, "fabric-node: %s dropped: stderr was not read\n", screen.Plural(lines, "line"))
		}
	})
}

func (o *AsyncWriter) changed() {
	close(o.news)
	o.news = make(chan struct{})
}

// Write queues a line.
func (o *AsyncWriter) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.err != nil && o.lost == nil:
		return 0, o.err
	case o.err != nil, o.lost != nil && len(o.waiting) >= MaxBuffered:
		o.dropped++
	default:
		o.waiting = append(o.waiting, p...)
		o.changed()
	}
	return len(p), nil
}

// pass writes the queued lines until Close. Nobody waits for pass to end, because a write to a pipe that nobody reads
// cannot be interrupted.
func (o *AsyncWriter) pass() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.err == nil {
		lines, dropped, news := o.waiting, o.dropped, o.news
		o.waiting, o.writing, o.dropped = nil, len(lines), 0
		o.mu.Unlock()
		if len(lines) == 0 {
			<-news
			o.mu.Lock()
			continue
		}
		err := o.write(lines, dropped)
		o.mu.Lock()
		o.writing, o.err = 0, cmp.Or(o.err, err)
		o.changed()
	}
}

// write writes lines, behind which so many were dropped.
func (o *AsyncWriter) write(lines []byte, dropped int) error {
	if o.lost == nil {
		_, err := o.w.Write(lines)
		return err
	}
	for line := range bytes.Lines(lines) { // other processes may write there, too, and must not split a line
		if _, err := o.w.Write(line); err != nil {
			o.lost(1, err)
		}
	}
	if dropped > 0 {
		o.lost(dropped, nil)
	}
	return nil
}

// Await returns when at most atMost bytes wait, when a write has failed, or when ctx ends.
func (o *AsyncWriter) Await(ctx context.Context, atMost int) error {
	for {
		o.mu.Lock()
		left, err, news := len(o.waiting)+o.writing, o.err, o.news
		o.mu.Unlock()
		if err != nil || left <= atMost {
			return err
		}
		select {
		case <-news:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Close returns nil when everything is written. It waits for limit at most. Nothing is written after that.
func (o *AsyncWriter) Close(limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	err := o.Await(ctx, 0)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.err = cmp.Or(o.err, io.ErrClosedPipe)
	o.changed()
	return err
}
