package pipe

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
)

// flush waits up to --timeout for the confirmations of the messages in flight, which Leave would
// drop. It returns how many it has reported as undeliverable. leavingSince is when the program was
// asked to finish.
func (b *bridge) flush(ctx context.Context, leavingSince time.Time) (undelivered int) {
	ctx, cancel := context.WithTimeout(ctx, b.app.Opts.Timeout)
	defer cancel()

	// A child may exit only at the end of its input, which follows the flush. It keeps half of its
	// remaining grace for that, because SIGTERM would change the exit code.
	if b.hasChild {
		graceLeft := b.grace.Finish - time.Since(leavingSince)
		timer := time.AfterFunc(graceLeft/2, func() {
			select {
			case <-b.programGone:
			default:
				cancel()
			}
		})
		defer timer.Stop()
	}

	undelivered = inside.Host(b.node).FinishSends(ctx)
	if undelivered > 0 { // each has an event too, but the program may have exited
		b.app.NoteEvenIfQuiet("%d of the last messages may not have arrived; check their receivers, "+
			"and raise --timeout or use the mode durable", undelivered)
	}
	return undelivered
}
