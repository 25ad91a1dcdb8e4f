package consume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	// slowAfter is how long a partition that moves waits for a handler.
	slowAfter = 200 * time.Millisecond
	// keepReceipt is how long the bucket keeps a receipt, and maxReceipt how large it may be.
	keepReceipt = 24 * time.Hour
	maxReceipt  = 100 << 10
)

// errLent: the partition has moved while the handler ran.
var errLent = errors.New("the message was on loan")

// A loan says that a member still handles one message of a partition that it has given up. The next owners leave the key
// alone until the member has stored a receipt, or its incarnation is over.
type loan struct {
	PID fabric.PID `json:"pid"`
	Inc uint64     `json:"inc"`
	ID  string     `json:"id"` // names the receipt; a member can lend a message twice under one token
}

// A receipt ends a loan.
type receipt struct {
	Handled bool      `json:"handled"`
	Time    time.Time `json:"time,omitzero"` // of the message
	Outputs []parcel  `json:"outputs,omitempty"`
}

// A parcel is what a handler has published. The owner of the partition stores it.
type parcel struct {
	Subject string `json:"subject"`
	Data    []byte `json:"data"`
}

func (c *Consumer) receiptKey(l *loan, seq uint64) string {
	return lease.KeyValue(c.cfg.Group, fmt.Sprintf("done-%s-%d", l.ID, seq))
}

// lend lets the lanes end without their slow handlers, and returns the strands of these. The caller holds c.mu.
func (c *Consumer) lend() (list []*strand) {
	inc := c.node.Incarnation()
	if inc == 0 { // the lease has expired
		return nil
	}
	for _, s := range c.busy {
		l := s.l
		if !l.over || l.replaced || l.lost || l.stale || !s.hand.Running || s.lent != nil || time.Since(s.began) < slowAfter || c.lost(l) {
			continue
		}
		exit := inside.Host(c.node).Session.Enter() // the node must not say that it has left
		s.loan, s.lent, s.hand = &loan{c.node.PID(), inc, nuid.Next()}, exit, hand{}
		c.lent[s.key] = true
		c.lanes.put(s, postponed, true)
		c.lanes.running++ // its worker is still busy
		if l.running == 0 {
			close(l.gone)
		}
		list = append(list, s)
	}
	return list
}

// giveBack stores the receipt for a message. The key waits for it, so giveBack retries until the incarnation is over.
func (c *Consumer) giveBack(l *loan, m *Message, handled bool) {
	r := receipt{Handled: handled, Time: m.Time}
	for _, o := range m.outputs {
		r.Outputs = append(r.Outputs, parcel{o.Subject, o.Data})
		handled = handled && utf8.ValidString(o.Subject) // JSON would change it
	}
	data, err := json.Marshal(r)
	if err != nil || len(data) > maxReceipt || !handled {
		data = []byte("{}") // the owner handles the message again
	}
	// store makes one attempt, and reports whether another one is needed.
	ctx, key, seq := c.node.Context(), m.Key, m.Sequence
	store := func() (retry bool) {
		if inc := c.node.Incarnation(); ctx.Err() != nil || inc != 0 && inc != l.Inc { // at 0, l.Inc can still resume
			return false
		}
		err := update(ctx, c.bucket, c.receiptKey(l, seq), keepReceipt, func([]byte) ([]byte, error) { return data, nil })
		if err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("a key waits: its next owner was not told that a handler has returned", "stream", c.cfg.Stream, "key", key, "err", err)
		}
		return err != nil
	}
	for !(c.ctx.Err() != nil && c.node.LeaseLeft() == 0) {
		if !store() {
			return
		}
		pause.For(ctx, loadAgain)
	}
	// Leave must not wait for an unreachable server. But the node lives on and its lease may resume, so the retries
	// continue in a goroutine that ends with the node.
	go func() {
		for store() {
			pause.For(ctx, loadAgain)
		}
	}()
}

// borrowed looks at the loan of a job. ok is false if the loan has ended, and the message has to be handled here.
func (c *Consumer) borrowed(j job) (o outcome, ok bool) {
	ctx, cancel := context.WithTimeout(c.ctx, askFor)
	defer cancel()
	// The member stores the receipt before it leaves, so they are read in the other order.
	over, overErr := inside.Host(c.node).Session.Conclude(ctx, string(j.loan.PID), j.loan.Inc)
	e, err := c.bucket.Get(ctx, c.receiptKey(j.loan, j.seq))
	if err != nil || (e.Value == nil || e.Foreign) && (!over || overErr != nil) {
		return outcome{rest: min(max(time.Since(j.s.since)/10, lookEvery), time.Second)}, true
	}
	var r receipt
	if json.Unmarshal(e.Value, &r) != nil || !r.Handled {
		c.mu.Lock()
		defer c.mu.Unlock()
		j.s.loan = nil
		return o, false
	}
	m := &Message{Key: j.s.key, Sequence: j.seq, Time: r.Time}
	for _, p := range r.Outputs {
		m.outputs = append(m.outputs, &nats.Msg{Subject: p.Subject, Data: p.Data})
	}
	return outcome{verdict: finished, m: m}, true
}
