package mail

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

// A takeover fetches the messages that the previous process of this mailbox left unsettled, one at a time.
type takeover struct {
	r             *Receiver
	lastDelivered uint64     // the highest sequence that the previous process got
	fresh         []Delivery // newer messages, which are held back until the end
	waited        time.Duration
	done          bool
}

// releaseFresh queues the messages that were held back.
func (t *takeover) releaseFresh() {
	for _, d := range t.fresh {
		t.r.enqueue(d)
	}
	t.fresh = nil
}

// run fetches one message at a time until those of the previous process are settled, and then releases the
// newer ones. It waits only for the handlers of suspect messages. Failed and parked ones did not
// cause a crash, and may wait for long. After an error, the caller must reopen the mailbox and call
// run again.
func (t *takeover) run(ctx context.Context, p *puller) error {
	r := t.r
	info := r.cons.CachedInfo()
	for began := time.Now(); info.AckFloor.Stream < t.lastDelivered && info.NumAckPending > r.recordCount(); {
		late := time.Since(began) > info.Config.AckWait+redeliveryDelay // by now the server would redeliver the old messages first
		m, err := p.fetchOne(ctx)
		switch {
		case err != nil:
			return err
		case m != nil:
			meta, metaErr := m.Metadata()
			if metaErr == nil && meta.NumDelivered == 1 {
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
			if metaErr == nil {
				r.awaitSuspect(ctx, meta.Sequence.Stream)
			}
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
		}
		if late {
			break
		}
		if info, err = r.consumerInfo(ctx); err != nil {
			return err
		}
		r.mu.Lock()
		r.ackFloor = info.AckFloor.Stream // keeps the attemptRecord small
		r.mu.Unlock()
	}
	t.done = true
	t.releaseFresh()
	return nil
}

// wait gives the server time to redeliver the messages of the previous process. The first wait is short,
// because messages that were returned with a nak arrive soon. All waits together take at most AckWait.
func (t *takeover) wait(ctx context.Context) error {
	ackWait := t.r.cons.CachedInfo().Config.AckWait
	d := min(max(t.waited, redeliveryDelay), max(ackWait-t.waited, 0))
	t.waited += d
	return pause.For(ctx, d)
}

func (r *Receiver) consumerInfo(ctx context.Context) (*jetstream.ConsumerInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if err := conn.CheckBeforeRequest(ctx, r.sender.nc); err != nil {
		return nil, err
	}
	return r.cons.Info(ctx)
}

// recordCount returns the number of unsettled records of this process. If the server has no more
// unacknowledged records than that, none of the previous process remains.
func (r *Receiver) recordCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.records)
}

// awaitSuspect lets a record run alone, if it may have crashed the previous process.
func (r *Receiver) awaitSuspect(ctx context.Context, seq uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if rec := r.records[seq]; rec != nil && rec.suspect {
		r.awaitWithin(ctx, func() bool { return r.prefetched.records == 0 }) // it is in the inbox
		last := &rec.single
		if rec.batch != nil {
			last = &rec.batch.messages[len(rec.batch.messages)-1]
		}
		r.awaitSolo(ctx, last, func() bool { return !rec.busy })
	}
}
