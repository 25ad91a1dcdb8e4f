package main

import (
	"context"
	"time"

	"github.com/jedib0t/go-pretty/v6/progress"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// A patientContext ends when nothing has moved for limit.
type patientContext struct {
	context.Context
	limit time.Duration
}

// Deadline returns when the context ends if nothing moves from now on. Without a deadline, the node would apply its
// own limit.
func (c patientContext) Deadline() (time.Time, bool) { return time.Now().Add(c.limit), true }

// patient is context.WithTimeout, but the time begins anew whenever node has sent a message or moved bytes.
func patient(ctx context.Context, node *fabric.Node, limit time.Duration) (context.Context, context.CancelFunc) {
	moved := func() int64 {
		sent, answers := node.Transferred()
		return sent + answers + int64(node.Stats().Sent)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		step := max(min(limit/10, meterEvery), time.Millisecond)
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
	return patientContext{ctx, limit}, func() { cancel(nil) }
}

// noteEvery is how often a transfer says how far it is, if no terminal shows a bar.
const noteEvery = 2 * cli.Slow

// every calls f at intervals, until stop is called. stop waits for f.
func every(interval time.Duration, f func()) (stop func()) {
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

// noteProgress says now and then how far a transfer is, until stop is called. size is -1 if it is not known.
func noteProgress(a *cli.App, name string, size int64, done func() int64) (stop func()) {
	last := int64(0)
	return every(noteEvery, func() {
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

// meter shows how far a transfer is, until stop is called: with a bar on a terminal, and otherwise with noteProgress.
func meter(a *cli.App, name string, size int64, done func() int64) (stop func()) {
	if a.Opts.Quiet || !screen.IsTerminal(a.RawErr) {
		return noteProgress(a, name, size, done)
	}
	bar := progress.NewWriter()
	bar.SetOutputWriter(a.RawErr)
	bar.SetUpdateFrequency(meterEvery)
	bar.SetTrackerPosition(progress.PositionRight)
	t := &progress.Tracker{Message: screen.OneLine(a.Redact(name)), Total: max(size, 0), Units: progress.UnitsBytes}
	bar.AppendTracker(t)
	go bar.Render()
	stopBar := every(meterEvery, func() { t.SetValue(done()) })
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

const meterEvery = 100 * time.Millisecond
