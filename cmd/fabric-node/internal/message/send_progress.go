package message

import (
	"context"
	"time"

	"github.com/jedib0t/go-pretty/v6/progress"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// An idleTimeoutContext is canceled when a node has made no progress for limit.
type idleTimeoutContext struct {
	context.Context
	limit time.Duration
}

// Deadline returns when the context expires if there is no further progress. Without a deadline, the node
// would apply its own timeout.
func (c idleTimeoutContext) Deadline() (time.Time, bool) { return time.Now().Add(c.limit), true }

// withIdleTimeout is like context.WithTimeout, but restarts the timeout whenever node has sent a message or
// transferred bytes.
func withIdleTimeout(ctx context.Context, node *fabric.Node, limit time.Duration) (context.Context, context.CancelFunc) {
	moved := func() int64 {
		sent, answers := node.Transferred()
		return sent + answers + int64(node.Stats().Sent)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		step := max(min(limit/10, progressBarInterval), time.Millisecond)
		for last, since := moved(), time.Now(); time.Since(since) < limit; {
			if pause.For(ctx, step) != nil {
				return
			}
			if now := moved(); now != last {
				last, since = now, time.Now()
			}
		}
		cancel(context.DeadlineExceeded)
	}()
	return idleTimeoutContext{ctx, limit}, func() { cancel(nil) }
}

// progressNoteInterval is how often a transfer prints its progress if there is no terminal for a progress
// bar.
const progressNoteInterval = 2 * cli.Slow

// callPeriodically calls f at intervals, until stop is called. stop waits for f to return.
func callPeriodically(interval time.Duration, f func()) (stop func()) {
	end, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-time.After(interval):
				f()
			case <-end:
				return
			}
		}
	}()
	return func() { close(end); <-ended }
}

// noteProgress periodically prints the progress of a transfer, until stop is called. size is -1 if it is
// unknown.
func noteProgress(a *cli.App, name string, size int64, done func() int64) (stop func()) {
	last := int64(0)
	return callPeriodically(progressNoteInterval, func() {
		n, of := done(), ""
		if size >= 0 {
			of = " of " + progress.FormatBytes(size)
		}
		if n != last {
			a.Note("%s: %s%s so far", name, progress.FormatBytes(n), of)
		}
		last = n
	})
}

// showProgress shows the progress of a transfer until stop is called: as a bar on a terminal, and otherwise
// with noteProgress.
func showProgress(a *cli.App, name string, size int64, done func() int64) (stop func()) {
	if a.Opts.Quiet || !screen.IsTerminal(a.RawErr) {
		return noteProgress(a, name, size, done)
	}
	bar := progress.NewWriter()
	bar.SetOutputWriter(a.RawErr)
	bar.SetUpdateFrequency(progressBarInterval)
	bar.SetTrackerPosition(progress.PositionRight)
	t := &progress.Tracker{Message: screen.OneLine(a.Redact(name)), Total: max(size, 0), Units: progress.UnitsBytes}
	bar.AppendTracker(t)
	go bar.Render()
	stopBar := callPeriodically(progressBarInterval, func() { t.SetValue(done()) })
	return func() {
		stopBar()
		t.SetValue(done())
		if size >= 0 && t.Value() < size {
			t.MarkAsErrored()
		} else {
			t.MarkAsDone()
		}
		bar.Stop()
		for bar.IsRenderInProgress() {
			time.Sleep(time.Millisecond)
		}
	}
}

const progressBarInterval = 100 * time.Millisecond
