package publish

import (
	"cmp"
	"errors"
	"runtime"
	"time"
	"unsafe"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// Run publishes what is queued, until ctx ends and nothing is left.
func (pub *Publisher) Run() {
	for {
		select {
		case <-pub.wake:
			pub.publishQueued()
		case <-pub.ctx.Done():
			pub.publishQueued()
			return
		}
	}
}

// publishQueued publishes until nothing is queued.
func (pub *Publisher) publishQueued() {
	var batch, expired []*packet
	for behind := false; ; {
		batch, expired, behind = pub.nextBatch(batch, behind)
		pub.reportExpired(expired)
		if len(batch) == 0 {
			return
		}
		behind = pub.publishBatch(batch, behind)
		runtime.Gosched() // let senders run first: the messages that they add are then published together
	}
}

// nextBatch removes what is to be published next, and what has waited too long for the connection. If the connection is
// back, the messages that waited for it come first. Otherwise behind is true. If batch is empty, Run rests.
//
// used is the batch before, whose memory is used again. failed says that some of it had to wait for the connection.
// Only a new message causes another try then, so that Run does not spin.
func (pub *Publisher) nextBatch(used []*packet, failed bool) (batch, expired []*packet, behind bool) {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	if !pub.offline.empty() {
		expired = pub.offline.removeExpired(time.Now())
	}
	if used != nil {
		pub.queue.reuse(used)
	}
	batch, behind = pub.queue.takeAll(), !pub.offline.empty()
	if behind && pub.nc.IsConnected() && (len(batch) > 0 || !failed) {
		batch, behind = append(pub.offline.removeAll(), batch...), false
	}
	pub.queueSpace.Broadcast()
	for _, p := range batch {
		p.seal()
	}
	if len(batch) == 0 {
		pub.busy = false
		pub.queue.reuse(batch)
		pub.queue.lastActive = time.Since(pub.start)
		pub.offline.active.Store(behind)
	}
	return batch, expired, behind
}

// publishBatch publishes a batch. behind says that earlier messages wait for the connection. send reports whether any do now.
func (pub *Publisher) publishBatch(batch []*packet, behind bool) bool {
	for i, p := range batch {
		batch[i] = nil
		switch done := pub.publishPacket(p, behind); {
		case !done:
			behind = true
		case p.link == nil:
			packetPool.Put(p)
		default:
			p.release()
		}
	}
	return behind
}

// publishPacket publishes p. It returns false if p waits for the connection now. If behind is true, earlier
// messages wait for the connection, and p waits behind them if it has to keep its place.
func (pub *Publisher) publishPacket(p *packet, behind bool) (done bool) {
	if p.link != nil {
		pub.publishLinked(p)
		return true
	}
	o, err := p.message(), errdefs.ErrDisconnected
	if !behind || !p.msg.mustKeepOrder() {
		err = pub.emit(p.dest, &o)
	}
	if errors.Is(err, errdefs.ErrDisconnected) && pub.bufferAfterFailure(p) {
		return false
	}
	if err != nil {
		p.reportFailures(err, pub.cfg.OnFailure)
	}
	return true
}

// publishLinked publishes a parcel of a link. If that fails, the link notices the loss, and sends the parcel
// again.
func (pub *Publisher) publishLinked(p *packet) {
	o := p.msg
	switch {
	case p.borrowed != nil:
		p.borrowed.mu.Lock()
		defer p.borrowed.mu.Unlock()
		if o.Data = p.data; o.Data == nil {
			return // acknowledged meanwhile, or the link failed
		}
	case p.n > 1 || o.Kind == wire.KindLink:
		o.Kind, o.Data, o.Type, o.ID = wire.KindLink, p.buf, "", o.seq
	default:
		o.Data = p.data
	}
	if !p.link.beginPublish() {
		return // fail reports its messages
	}
	err := pub.emit(p.dest, &o)
	if errors.Is(err, errdefs.ErrTooLarge) {
		p.link.oversized.Store(true)
		pub.links.wake.Set()
	}
	if err != nil {
		p.link.unconfirmed.Add(-1)
		pub.cfg.Logger.Debug("link: not published", "pid", pub.cfg.PID, "to", p.dest.PID, "err", err)
	}
}

// emit hands o to the connection.
func (pub *Publisher) emit(d *Dest, o *Outgoing) error {
	var buf [256]byte // on the stack; longer names make append allocate
	address := buf[:0]
	if o.Kind == d.OneWayKind && o.Type == "" && d.untypedPrefix != "" {
		address = wire.AppendID(append(address, d.untypedPrefix...), o.ID)
	} else {
		t := wire.Tag{Kind: o.Kind, Nonce: cmp.Or(o.Nonce, pub.cfg.Nonce), Type: o.Type, ID: o.ID, Secret: o.Secret, Seq: o.seq, Wait: o.Wait, Steps: o.steps}
		if o.Kind == wire.KindPart {
			t.Seq = 1 + uint64(o.crc) // the numbers of a tag begin at 1
		}
		at := d.replyPrefix
		if o.Kind.IsOneWay() {
			at = d.returnPrefix
		}
		address = t.Append(append(address, at...))
	}
	// The connection copies what is published at once, so the address needs no string of its own.
	reply := unsafe.String(unsafe.SliceData(address), len(address))
	first := o.Kind.IsOneWay() && !pub.flushes.dirty.Load()
	var number uint64 // of the connection
	if first || o.Kind == wire.KindFlush {
		number = pub.nc.Stats().Reconnects
	}
	if o.Kind == wire.KindFlush {
		pub.flushes.recordMarker(o.ID, number)
	}
	var err error
	if int64(len(o.Data))+wire.HeaderLen(o.Header) > pub.maxPayload.Load() {
		err = nats.ErrMaxPayload
	} else if o.Kind == wire.KindFlush && pub.nc.Opts.NoEcho {
		err = pub.nc.PublishRequest(reply, reply, o.Data) // nobody hears it: the server answers with a 503
	} else if o.Kind == wire.KindFlush || d.OneWayKind == wire.KindReply {
		err = pub.nc.Publish(reply, o.Data) // the address is the subject, as nobody answers
	} else if len(o.Header) == 0 {
		err = pub.nc.PublishRequest(d.Subject, reply, o.Data)
	} else {
		err = pub.nc.PublishMsg(&nats.Msg{Subject: d.Subject, Reply: string(address), Header: o.Header, Data: o.Data})
	}
	if failed := err != nil; failed != pub.failing.Load() {
		pub.failing.Store(failed)
	}
	if err != nil {
		return pub.PublishError(err, len(o.Data))
	}
	if first {
		pub.flushes.recordFirstSend(number)
	}
	return nil
}

// message returns the message that is published for p, which must not be a link's parcel.
func (p *packet) message() Outgoing {
	o := p.msg
	o.Data = p.data
	switch {
	case p.n == 1:
	case o.Kind.HasSecret():
		o.Kind, o.Type, o.Wait, o.Data = wire.KindFrame, "", 0, p.buf
	default:
		o.Kind, o.Type, o.Data, o.steps = wire.KindMulti, "", p.buf, p.idSteps()
	}
	return o
}

func (p *packet) idSteps() string {
	var steps [wire.MaxSteps + 32]byte
	return string(p.ids.AppendSteps(steps[:0]))
}

// reportFailures calls f with each message of p, which could not be published because of err. f is called once for
// a frame of requests: its secret names them all.
func (p *packet) reportFailures(err error, f func(Failure)) {
	all := Failure{To: p.dest.PID, Kind: p.msg.Kind, ID: p.msg.ID, Secret: p.msg.Secret, Err: err}
	switch {
	case p.msg.Kind == wire.KindProbe: // there will be another
	case p.n > 1 && p.msg.Kind.AwaitsReply():
		all.Kind = wire.KindFrame
		f(all)
	case p.n > 1 && !p.msg.Kind.IsReply():
		wire.EachID(p.ids.First, p.idSteps(), func(id uint64) {
			all.ID = id
			f(all)
		})
	default:
		f(all)
	}
}
