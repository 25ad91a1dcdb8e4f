package publish

import (
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// maxQueuedBytes bounds the bytes that wait for Run. When there are more, senders wait as well. A longer queue
// would not be faster, because its memory would not be in the processor's cache.
const maxQueuedBytes = 256 << 10

// Post hands o to the connection, or queues it for Run. If a queued message cannot be published,
// Config.Failed is told.
func (pub *Publisher) Post(d *Dest, o *Outgoing) error {
	if pub.cfg.NoBatch && o.TTL <= 0 && !pub.offline.active.Load() {
		return pub.emit(d, o)
	}
	pub.mu.Lock()
	defer pub.mu.Unlock()
	framed := o.canShareFrame(d)
	if pub.mustQueue(framed && !pub.cfg.NoBatch) || pub.resumeIfConnected() {
		pub.enqueue(d, o, framed)
		return nil
	}
	if !pub.offline.empty() { // o must not overtake the messages that wait for the connection
		if pub.bufferOffline(newPacket(d, o)) {
			return nil
		}
		return pub.disconnectedError()
	}
	err := pub.emit(d, o)
	if o.TTL > 0 && errors.Is(err, errdefs.ErrDisconnected) && pub.bufferOffline(newPacket(d, o)) {
		return nil
	}
	return err
}

// enqueue queues o for Run. If framed is true, o may share a frame. The caller holds b.mu.
func (pub *Publisher) enqueue(d *Dest, o *Outgoing, framed bool) {
	if p := d.openPacket; p != nil && framed && p.compatible(o) && pub.queue.canGrow(p, len(o.Data)) && pub.registerInFrame(p, o) {
		p.add(o.item(), d.typicalSize)
		pub.queue.bytes += len(o.Data)
		return
	}
	p := newPacket(d, o)
	d.sealOpenPacket()
	if framed && !(d.IsUnicast() && pub.cfg.IsNonMember != nil && pub.cfg.IsNonMember(d.PID)) {
		d.openPacket = p
	}
	pub.queue.push(p)
}

// registerInFrame notes that o is in p as well, so that the sender of o also learns what became of the publish. It returns false
// if p cannot take o.
func (pub *Publisher) registerInFrame(p *packet, o *Outgoing) bool {
	switch {
	case o.Kind.AwaitsReply():
		pub.cfg.Calls.SetFrame(o.Secret, p.msg.Secret)
		return true
	case o.Kind.IsReply():
		return true
	}
	return p.ids.Add(o.ID)
}

// mustQueue reports whether a message is queued, and not published by its sender. canShare says that others
// may share its frame. While too much is queued, mustQueue waits. The caller holds b.mu.
func (pub *Publisher) mustQueue(canShare bool) bool {
	for pub.queue.bytes > maxQueuedBytes && !pub.closed {
		pub.queueSpace.Wait()
	}
	if pub.busy {
		return true
	}
	// The clock is not read again after the publish, because reading it takes long on some machines.
	burst := pub.queue.inBurst(time.Since(pub.start))
	if !canShare || pub.failing.Load() || !burst || pub.closed {
		return false // once the node has closed, Run may have returned
	}
	pub.wakeRun()
	return true
}

// wakeRun wakes Run. The caller holds b.mu.
func (pub *Publisher) wakeRun() {
	if !pub.busy {
		pub.busy = true
		pub.wake <- struct{}{} // never waits: there is one token for each time busy is set
	}
}

// publishAfterQueued publishes o to d when everything that is queued now has been published.
func (pub *Publisher) publishAfterQueued(d *Dest, o Outgoing) error {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	if !pub.busy && !pub.resumeIfConnected() {
		if !pub.offline.empty() && o.Kind == wire.KindFlush {
			return pub.disconnectedError() // a marker must not overtake messages that wait
		}
		return pub.emit(d, &o)
	}
	pub.queue.push(&packet{dest: d, msg: o, data: o.Data, n: 1})
	return nil
}

// PublishMarker publishes a flush marker behind everything that was sent.
func (pub *Publisher) PublishMarker(id uint64, secret string) error {
	return pub.publishAfterQueued(pub.flushDest, Outgoing{Kind: wire.KindFlush, ID: id, Secret: secret})
}
