package publish

import (
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// maxQueued bounds the bytes that wait for Run. When there are more, senders wait as well. A longer queue
// would not be faster, because its memory would not be in the processor's cache.
const maxQueued = 256 << 10

// Post hands o to the connection, or queues it for Run. If a queued message cannot be published,
// Config.Failed is told.
func (b *Publisher) Post(d *Dest, o *Outgoing) error {
	if b.cfg.NoBatch && o.TTL <= 0 && !b.shelf.waits.Load() {
		return b.emit(d, o)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	framed := o.framed(d)
	if b.mustQueue(framed && !b.cfg.NoBatch) || b.resume() {
		b.enqueue(d, o, framed)
		return nil
	}
	if !b.shelf.empty() { // o must not overtake the messages that wait for the connection
		if b.shelve(newParcel(d, o)) {
			return nil
		}
		return b.away()
	}
	err := b.emit(d, o)
	if o.TTL > 0 && errors.Is(err, errdefs.ErrDisconnected) && b.shelve(newParcel(d, o)) {
		return nil
	}
	return err
}

// enqueue queues o for Run. If framed is true, o may share a frame. The caller holds b.mu.
func (b *Publisher) enqueue(d *Dest, o *Outgoing, framed bool) {
	if p := d.open; p != nil && framed && p.goesWith(o) && b.queue.grows(p, len(o.Data)) && b.join(p, o) {
		p.add(o.item(), d.usual)
		b.queue.bytes += len(o.Data)
		return
	}
	p := newParcel(d, o)
	d.shut()
	if framed && !(d.One() && b.cfg.Stranger != nil && b.cfg.Stranger(d.PID)) {
		d.open = p
	}
	b.queue.push(p)
}

// join notes that o is in p as well, so that the sender of o also learns what became of the publish. It returns false
// if p cannot take o.
func (b *Publisher) join(p *parcel, o *Outgoing) bool {
	switch {
	case o.Kind.Awaits():
		b.cfg.Calls.InFrame(o.Secret, p.o.Secret)
		return true
	case o.Kind.Answers():
		return true
	}
	return p.ids.Add(o.ID)
}

// mustQueue reports whether a message is queued, and not published by its sender. canShare says that others
// may share its frame. While too much is queued, mustQueue waits. The caller holds b.mu.
func (b *Publisher) mustQueue(canShare bool) bool {
	for b.queue.bytes > maxQueued && !b.closed {
		b.room.Wait()
	}
	if b.busy {
		return true
	}
	// The clock is not read again after the publish, because reading it takes long on some machines.
	soon := b.queue.soon(time.Since(b.start))
	if !canShare || b.failing.Load() || !soon || b.closed {
		return false // once the node has closed, Run may have returned
	}
	b.rouse()
	return true
}

// rouse wakes Run. The caller holds b.mu.
func (b *Publisher) rouse() {
	if !b.busy {
		b.busy = true
		b.wake <- struct{}{} // never waits: there is one token for each time busy is set
	}
}

// after publishes o to d when everything that is queued now has been published.
func (b *Publisher) after(d *Dest, o Outgoing) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.busy && !b.resume() {
		if !b.shelf.empty() && o.Kind == wire.KindFlush {
			return b.away() // a marker must not overtake messages that wait
		}
		return b.emit(d, &o)
	}
	b.queue.push(&parcel{d: d, o: o, data: o.Data, n: 1})
	return nil
}

// Mark publishes a flush marker behind everything that was sent.
func (b *Publisher) Mark(id uint64, secret string) error {
	return b.after(b.marks, Outgoing{Kind: wire.KindFlush, ID: id, Secret: secret})
}
