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
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// stdoutPollInterval is how often a following command checks whether its stdout still has a reader.
const stdoutPollInterval = time.Second

// isAuthError reports whether err says that the server rejected the user's credentials.
func isAuthError(err error) bool {
	return slices.ContainsFunc([]error{nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrAccountAuthExpired},
		func(refused error) bool { return errors.Is(err, refused) })
}

// Follows runs f as a command that prints events until a signal arrives or stdout is closed. It polls
// stdout, because the command would otherwise notice a closed pipe only at its next line, and "fabric-node
// member watch | head -1" could hang for hours.
func (a *App) Follows(f commandFunc) func(*cobra.Command, []string) error {
	return a.UntilSignal(func(ctx context.Context, args []string) error {
		ctx, stop := context.WithCancelCause(ctx)
		var looking sync.WaitGroup
		defer looking.Wait()
		defer stop(nil)
		looking.Go(func() {
			for !readerGone(a.RawOut) {
				if pause.For(ctx, stdoutPollInterval) != nil {
					return
				}
			}
			stop(syscall.EPIPE)
		})
		err := f(kv.WithReadTimeout(ctx, a.Opts.Timeout), args)
		if errors.Is(context.Cause(ctx), syscall.EPIPE) {
			return syscall.EPIPE
		}
		return err
	})
}

// NoteOutages prints when the connection is lost and restored, until stop is called. During an outage, a
// following command's output is out of date, and a waiting command cannot get its turn.
func (a *App) NoteOutages(ctx context.Context, node *fabric.Node) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var telling sync.WaitGroup
	telling.Go(func() {
		var previous fabric.EventKind
		for ev, err := range node.Events(ctx) {
			// A node with two connections reports each, and with --verbose its log has them.
			aboutConn := ev.Kind == fabric.Disconnected || ev.Kind == fabric.Reconnected
			alreadyShown := aboutConn && (ev.Kind == previous || a.Opts.Verbose)
			previous = ev.Kind

			switch {
			case err != nil:
			case ev.Kind == fabric.Disconnected && isAuthError(ev.Err):
				a.Note("disconnected, and the server refuses the credentials: trying again: %v", ev.Err)
			case alreadyShown:
			case ev.Kind == fabric.Disconnected:
				a.Note("disconnected: trying again until a server answers")
			case ev.Kind == fabric.Lost:
				a.Note("lost: this member's lease has expired; it will rejoin as soon as possible")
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

// Watch runs f, which prints the events of a passive node's fabric. It also notes outages and an empty
// fabric. Cancellation of ctx is not an error.
func (a *App) Watch(ctx context.Context, node *fabric.Node, f func() error) error {
	defer a.NoteOutages(ctx, node)()
	a.NoteIfEmpty(ctx, node, "waiting for the first member")
	if err := f(); ctx.Err() == nil {
		return err
	}
	return nil
}
