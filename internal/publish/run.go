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
func (b *Publisher) Run() {
	for {
		select {
		case <-b.wake:
			b.publishQueued()
		case <-b.ctx.Done():
			b.publishQueued()
			return
		}
	}
}

// publishQueued publishes until nothing is queued.
func (b *Publisher) publishQueued() {
	var batch, late []*parcel
	for behind := false; ; {
		batch, late, behind = b.take(batch, behind)
		b.expired(late)
		if len(batch) == 0 {
			return
		}
		behind = b.send(batch, behind)
		runtime.Gosched() // let senders run first: the messages that they add are then published together
	}
}

// take removes what is to be published next, and what has waited too long for the connection. If the connection is
// back, the messages that waited for it come first. Otherwise behind is true. If batch is empty, Run rests.
//
// used is the batch before, whose memory is used again. failed says that some of it had to wait for the connection.
// Only a new message causes another try then, so that Run does not spin.
func (b *Publisher) take(used []*parcel, failed bool) (batch, late []*parcel, behind bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.shelf.empty() {
		late = b.shelf.late(time.Now())
	}
	if used != nil {
		b.queue.reuse(used)
	}
	batch, behind = b.queue.next(), !b.shelf.empty()
	if behind && b.nc.IsConnected() && (len(batch) > 0 || !failed) {
		batch, behind = append(b.shelf.removeAll(), batch...), false
	}
	b.room.Broadcast()
	for _, p := range batch {
		p.shut()
	}
	if len(batch) == 0 {
		b.busy = false
		b.queue.reuse(batch)
		b.queue.last = time.Since(b.start)
		b.shelf.waits.Store(behind)
	}
	return batch, late, behind
}

// send publishes a batch. behind says that earlier messages wait for the connection. send reports whether any do now.
func (b *Publisher) send(batch []*parcel, behind bool) bool {
	for i, p := range batch {
		batch[i] = nil
		switch done := b.publish(p, behind); {
		case !done:
			behind = true
		case p.link == nil:
			parcels.Put(p)
		default:
			p.release()
		}
	}
	return behind
}

// publish publishes p. It returns false if p waits for the connection now. If behind is true, earlier
// messages wait for the connection, and p waits behind them if it has to keep its place.
func (b *Publisher) publish(p *parcel, behind bool) (done bool) {
	if p.link != nil {
		b.publishLinked(p)
		return true
	}
	o, err := p.message(), errdefs.ErrDisconnected
	if !behind || !p.o.ordered() {
		err = b.emit(p.d, &o)
	}
	if errors.Is(err, errdefs.ErrDisconnected) && b.shelveFailed(p) {
		return false
	}
	if err != nil {
		p.failures(err, b.cfg.Failed)
	}
	return true
}

// publishLinked publishes a parcel of a link. If that fails, the link notices the loss, and sends the parcel
// again.
func (b *Publisher) publishLinked(p *parcel) {
	o := p.o
	switch {
	case p.loan != nil:
		p.loan.mu.Lock()
		defer p.loan.mu.Unlock()
		if o.Data = p.data; o.Data == nil {
			return // acknowledged meanwhile, or the link failed
		}
	case p.n > 1 || o.Kind == wire.KindLink:
		o.Kind, o.Data, o.Type, o.ID = wire.KindLink, p.buf, "", o.seq
	default:
		o.Data = p.data
	}
	if !p.link.publishes() {
		return // fail reports its messages
	}
	err := b.emit(p.d, &o)
	if errors.Is(err, errdefs.ErrTooLarge) {
		p.link.unfit.Store(true)
		b.links.wake.Set()
	}
	if err != nil {
		p.link.unheard.Add(-1)
		b.cfg.Logger.Debug("link: not published", "pid", b.cfg.PID, "to", p.d.PID, "err", err)
	}
}

// emit hands o to the connection.
func (b *Publisher) emit(d *Dest, o *Outgoing) error {
	var buf [256]byte // on the stack; longer names make append allocate
	address := buf[:0]
	if o.Kind == d.Plain && o.Type == "" && d.head != "" {
		address = wire.AppendID(append(address, d.head...), o.ID)
	} else {
		t := wire.Tag{Kind: o.Kind, Nonce: cmp.Or(o.Nonce, b.cfg.Nonce), Type: o.Type, ID: o.ID, Secret: o.Secret, Seq: o.seq, Wait: o.Wait, Steps: o.steps}
		if o.Kind == wire.KindPart {
			t.Seq = 1 + uint64(o.crc) // the numbers of a tag begin at 1
		}
		at := d.reply
		if o.Kind.Silent() {
			at = d.back
		}
		address = t.Append(append(address, at...))
	}
	// The connection copies what is published at once, so the address needs no string of its own.
	reply := unsafe.String(unsafe.SliceData(address), len(address))
	first := o.Kind.Silent() && !b.unflushed.some.Load()
	var number uint64 // of the connection
	if first || o.Kind == wire.KindFlush {
		number = b.nc.Stats().Reconnects
	}
	if o.Kind == wire.KindFlush {
		b.unflushed.marked(o.ID, number)
	}
	var err error
	if int64(len(o.Data))+wire.HeaderLen(o.Header) > b.payload.Load() {
		err = nats.ErrMaxPayload
	} else if o.Kind == wire.KindFlush && b.nc.Opts.NoEcho {
		err = b.nc.PublishRequest(reply, reply, o.Data) // nobody hears it: the server answers with a 503
	} else if o.Kind == wire.KindFlush || d.Plain == wire.KindAnswer {
		err = b.nc.Publish(reply, o.Data) // the address is the subject, as nobody answers
	} else if len(o.Header) == 0 {
		err = b.nc.PublishRequest(d.Subject, reply, o.Data)
	} else {
		err = b.nc.PublishMsg(&nats.Msg{Subject: d.Subject, Reply: string(address), Header: o.Header, Data: o.Data})
	}
	if failed := err != nil; failed != b.failing.Load() {
		b.failing.Store(failed)
	}
	if err != nil {
		return b.Explain(err, len(o.Data))
	}
	if first {
		b.unflushed.sent(number)
	}
	return nil
}

// message returns the message that is published for p, which must not be a link's parcel.
func (p *parcel) message() Outgoing {
	o := p.o
	o.Data = p.data
	switch {
	case p.n == 1:
	case o.Kind.HasSecret():
		o.Kind, o.Type, o.Wait, o.Data = wire.KindFrame, "", 0, p.buf
	default:
		o.Kind, o.Type, o.Data, o.steps = wire.KindMulti, "", p.buf, p.steps()
	}
	return o
}

func (p *parcel) steps() string {
	var steps [wire.MaxSteps + 32]byte
	return string(p.ids.AppendSteps(steps[:0]))
}

// failures calls f with each message of p, which could not be published because of err. f is called once for
// a frame of requests: its secret names them all.
func (p *parcel) failures(err error, f func(Failure)) {
	all := Failure{To: p.d.PID, Kind: p.o.Kind, ID: p.o.ID, Secret: p.o.Secret, Err: err}
	switch {
	case p.o.Kind == wire.KindProbe: // there will be another
	case p.n > 1 && p.o.Kind.Awaits():
		all.Kind = wire.KindFrame
		f(all)
	case p.n > 1 && !p.o.Kind.Answers():
		wire.EachID(p.ids.First, p.steps(), func(id uint64) {
			all.ID = id
			f(all)
		})
	default:
		f(all)
	}
}
