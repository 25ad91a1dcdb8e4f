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

// FlushTime bounds how long the process waits at exit for the reader of lines that may be dropped.
const FlushTime = time.Second

// An AsyncWriter passes lines on to a writer that may block, such as a pipe that nobody reads. Write never
// blocks. An AsyncWriter is safe for concurrent use.
type AsyncWriter struct {
	w      io.Writer                  // used only by writeLoop
	onDrop func(lines int, err error) // nil if no line may be dropped

	mu      sync.Mutex // guards the fields below
	waiting []byte
	writing int           // how many bytes are being written now
	dropped int           // lines that onDrop has not been told about
	err     error         // nothing is written after it
	changed chan struct{} // closed and replaced when one of the fields above changes
}

// NewAsyncWriter returns an AsyncWriter to w. The caller must close it.
//
// If onDrop is nil, the AsyncWriter keeps all lines, the caller must call Await to bound them, and Write
// fails after an error of w. Otherwise Write never fails, and drops lines while MaxBuffered bytes are
// waiting. onDrop then gets the number of dropped lines, or the error of w. Apart from the AsyncWriter,
// only onDrop may write to w.
func NewAsyncWriter(w io.Writer, onDrop func(lines int, err error)) *AsyncWriter {
	o := &AsyncWriter{w: w, onDrop: onDrop, changed: make(chan struct{})}
	go o.writeLoop()
	return o
}

// newAsyncStderr returns an AsyncWriter to stderr that reports how many lines it has dropped. It ignores
// write errors, because there is nowhere to report them.
func newAsyncStderr(w io.Writer) *AsyncWriter {
	return NewAsyncWriter(w, func(lines int, err error) {
		if err == nil {
			fmt.Fprintf(w, "fabric-node: %s dropped: stderr was not read\n", screen.Plural(lines, "line"))
		}
	})
}

func (o *AsyncWriter) notifyChanged() {
	close(o.changed)
	o.changed = make(chan struct{})
}

// Write queues a line.
func (o *AsyncWriter) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.err != nil && o.onDrop == nil:
		return 0, o.err
	case o.err != nil, o.onDrop != nil && len(o.waiting) >= MaxBuffered:
		o.dropped++
	default:
		o.waiting = append(o.waiting, p...)
		o.notifyChanged()
	}
	return len(p), nil
}

// writeLoop writes the queued lines until Close. Nothing waits for it, because a write to a full pipe
// cannot be interrupted.
func (o *AsyncWriter) writeLoop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.err == nil {
		lines, dropped, changed := o.waiting, o.dropped, o.changed
		o.waiting, o.writing, o.dropped = nil, len(lines), 0
		o.mu.Unlock()
		if len(lines) == 0 {
			<-changed
			o.mu.Lock()
			continue
		}
		err := o.write(lines, dropped)
		o.mu.Lock()
		o.writing, o.err = 0, cmp.Or(o.err, err)
		o.notifyChanged()
	}
}

// write writes lines, and then reports the lines that were dropped after them.
func (o *AsyncWriter) write(lines []byte, dropped int) error {
	if o.onDrop == nil {
		_, err := o.w.Write(lines)
		return err
	}
	for line := range bytes.Lines(lines) { // one write per line, so that other processes cannot split a line
		if _, err := o.w.Write(line); err != nil {
			o.onDrop(1, err)
		}
	}
	if dropped > 0 {
		o.onDrop(dropped, nil)
	}
	return nil
}

// Await returns when at most atMost bytes are waiting, a write has failed, or ctx is canceled.
func (o *AsyncWriter) Await(ctx context.Context, atMost int) error {
	for {
		o.mu.Lock()
		left, err, changed := len(o.waiting)+o.writing, o.err, o.changed
		o.mu.Unlock()
		if err != nil || left <= atMost {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Close waits up to limit until all lines are written. Nothing is written after it returns.
func (o *AsyncWriter) Close(limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	err := o.Await(ctx, 0)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.err = cmp.Or(o.err, io.ErrClosedPipe)
	o.notifyChanged()
	return err
}
