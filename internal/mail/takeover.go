package mail

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// A takeover gets the messages that the process before had and did not settle. The process before is the one
// that had this mailbox earlier.
type takeover struct {
	r             *Receiver
	lastDelivered uint64     // the place in the stream of the newest message that the process before got
	fresh         []Delivery // messages that it never got, held back
	waited        time.Duration
	done          bool
}

// releaseFresh hands out what was held back.
func (t *takeover) releaseFresh() {
	for _, d := range t.fresh {
		t.r.enqueue(d)
	}
	t.fresh = nil
}

// run fetches one message at a time until it has settled those of the process before. It does not wait for messages that have
// failed or are parked, in this process or in the one before. No process has ended because of them, and they
// may wait for long. It hands out messages that the process before never got after all others. If run
// returns an error, the caller must call it again when the mailbox is open.
func (t *takeover) run(ctx context.Context, p *puller) error {
	r := t.r
	info := r.cons.CachedInfo()
	for began := time.Now(); info.AckFloor.Stream < t.lastDelivered && info.NumAckPending > r.recordCount(); {
		late := time.Since(began) > info.Config.AckWait+redeliveryDelay // by now the server delivers what that process had first
		m, err := p.fetchOne(ctx)
		switch {
		case err != nil:
			return err
		case m != nil:
			if meta, err := m.Metadata(); err == nil && meta.NumDelivered == 1 {
				if d, ok := r.acceptRecord(m); ok {
					t.fresh = append(t.fresh, d)
				}
				if err := t.wait(ctx); err != nil {
					return err
				}
				break
			}
			late = false
			r.receiveRecord(m)
			if err := r.awaitBusy(ctx, len(t.fresh)); err != nil {
				return err
			}
		}
		if late {
			break
		}
		if info, err = r.consumerInfo(ctx); err != nil {
			return err
		}
	}
	t.done = true
	t.releaseFresh()
	return nil
}

// wait gives the server time to deliver again what the process before had. The first wait is short, because
// messages that were given back come soon. All waits together take no longer than the server's AckWait.
func (t *takeover) wait(ctx context.Context) error {
	ackWait := t.r.cons.CachedInfo().Config.AckWait
	d := min(max(t.waited, redeliveryDelay), max(ackWait-t.waited, 0))
	t.waited += d
	return pause.For(ctx, d)
}

func (r *Receiver) consumerInfo(ctx context.Context) (*jetstream.ConsumerInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return r.cons.Info(ctx)
}

// recordCount returns how many records were delivered to this process and are not settled. If the server waits for
// no other acknowledgements, it has nothing more of the process before to deliver.
func (r *Receiver) recordCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.records)
}

// awaitBusy waits until no more than n records are busy.
func (r *Receiver) awaitBusy(ctx context.Context, n int) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.awaitWithin(ctx, func() bool { return r.busy <= n })
	return context.Cause(ctx)
}
