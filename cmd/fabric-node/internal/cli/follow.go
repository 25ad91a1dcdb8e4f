package cli

import (
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// readerPoll is how often a command that follows something checks whether somebody reads its output.
const readerPoll = time.Second

// refusesLogin reports whether err says that the server does not let the user in.
func refusesLogin(err error) bool {
	return slices.ContainsFunc([]error{nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrAccountAuthExpired},
		func(refused error) bool { return errors.Is(err, refused) })
}

// Follows runs f as a command that prints what happens, until a signal comes or nobody reads stdout any more.
// The command would notice the latter only when it prints the next line, which can take hours. So
// "fabric-node watch | head -1" would not end.
func (a *App) Follows(f command) func(*cobra.Command, []string) error {
	return a.UntilSignal(func(ctx context.Context, args []string) error {
		ctx, stop := context.WithCancelCause(ctx)
		var looking sync.WaitGroup
		defer looking.Wait()
		defer stop(nil)
		looking.Go(func() {
			for !unread(a.RawOut) {
				if pause.For(ctx, readerPoll) != nil {
					return
				}
			}
			stop(syscall.EPIPE)
		})
		err := f(ctx, args)
		if errors.Is(context.Cause(ctx), syscall.EPIPE) {
			return syscall.EPIPE
		}
		return err
	})
}

// NoteOutages prints when the connection is lost and when it is back, until stop is called. In between, the
// output of a command that follows something is out of date, and a command that waits for its turn waits in vain.
func (a *App) NoteOutages(ctx context.Context, node *fabric.Node) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var telling sync.WaitGroup
	telling.Go(func() {
		for ev, err := range node.Events(ctx) {
			switch {
			case err != nil:
			case ev.Kind == fabric.Disconnected && refusesLogin(ev.Err):
				a.Note("disconnected, and the server refuses the credentials: trying again: %v", ev.Err)
			case ev.Kind == fabric.Disconnected:
				a.Note("disconnected: trying again until a server answers")
			case ev.Kind == fabric.Lost:
				a.Note("lost: the lease of this member has run out; it takes its place again as soon as it can")
			case ev.Kind == fabric.Misconfigured, ev.Kind == fabric.Foreign:
				a.Note("%s: %v", ev.Kind, ev.Err)
			default:
				a.Note("%s", ev.Kind)
			}
		}
	})
	return func() {
		cancel()
		telling.Wait()
	}
}

// Watch runs f, which prints what happens to the fabric of a passive node. It tells of outages, and of a fabric without
// members. The end of ctx is no error.
func (a *App) Watch(ctx context.Context, node *fabric.Node, f func() error) error {
	defer a.NoteOutages(ctx, node)()
	a.NoteIfEmpty(ctx, node, "waiting for the first member")
	if err := f(); ctx.Err() == nil {
		return err
	}
	return nil
}
