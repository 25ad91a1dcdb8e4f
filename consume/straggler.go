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
	// stragglerAfter is how long a partition that moves waits for a handler.
	stragglerAfter = 200 * time.Millisecond
	// stragglerResultTTL is how long the bucket keeps a receipt, and maxReceipt how large it may be.
	stragglerResultTTL      = 24 * time.Hour
	maxStragglerResultBytes = 100 << 10
)

// errLent: the partition has moved while the handler ran.
var errStraggler = errors.New("the message was on loan")

// A straggler says that a member still handles one message of a partition that it has given up. The next owners leave the key
// alone until the member has stored a receipt, or its incarnation is over.
type straggler struct {
	PID fabric.PID `json:"pid"`
	Inc uint64     `json:"inc"`
	ID  string     `json:"id"` // names the receipt; a member can lend a message twice under one token
}

// A stragglerResult ends a loan.
type stragglerResult struct {
	Handled bool        `json:"handled"`
	Time    time.Time   `json:"time,omitzero"` // of the message
	Outputs []outputMsg `json:"outputs,omitempty"`
}

// An outputMsg is what a handler has published. The owner of the partition stores it.
type outputMsg struct {
	Subject string `json:"subject"`
	Data    []byte `json:"data"`
}

func (c *Consumer) receiptKey(st *straggler, seq uint64) string {
	return lease.KeyValue(c.cfg.Group, fmt.Sprintf("done-%s-%d", st.ID, seq))
}

// detachStragglers lets the lanes end without their slow handlers, and returns the strands of these. The caller holds c.mu.
func (c *Consumer) detachStragglers() (list []*keyQueue) {
	inc := c.node.Incarnation()
	if inc == 0 { // the lease has expired
		return nil
	}
	for _, q := range c.running {
		p := q.partition
		if !p.removed || p.replaced || p.lost || p.discarded || !q.inflight.Running || q.stragglerDone != nil || time.Since(q.takenAt) < stragglerAfter || c.isLost(p) {
			continue
		}
		exit := inside.Host(c.node).Session.Enter() // the node must not say that it has left
		q.straggler, q.stragglerDone, q.inflight = &straggler{c.node.PID(), inc, nuid.Next()}, exit, inflightMsg{}
		c.stragglerKeys[q.key] = true
		c.sched.release(q, postponed, true)
		c.sched.running++ // its worker is still busy
		if p.running == 0 {
			close(p.drained)
		}
		list = append(list, q)
	}
	return list
}

// storeStragglerResult stores the receipt for a message. The key waits for it, so giveBack retries until the incarnation is over.
func (c *Consumer) storeStragglerResult(st *straggler, m *Message, handled bool) {
	r := stragglerResult{Handled: handled, Time: m.Time}
	for _, o := range m.outputs {
		r.Outputs = append(r.Outputs, outputMsg{o.Subject, o.Data})
		handled = handled && utf8.ValidString(o.Subject) // JSON would change it
	}
	data, err := json.Marshal(r)
	if err != nil || len(data) > maxStragglerResultBytes || !handled {
		data = []byte("{}") // the owner handles the message again
	}
	// store makes one attempt, and reports whether another one is needed.
	ctx, key, seq := c.node.Context(), m.Key, m.Sequence
	store := func() (retry bool) {
		if inc := c.node.Incarnation(); ctx.Err() != nil || inc != 0 && inc != st.Inc { // at 0, l.Inc can still resume
			return false
		}
		err := updateRecord(ctx, c.bucket, c.receiptKey(st, seq), stragglerResultTTL, func([]byte) ([]byte, error) { return data, nil })
		if err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("a key waits: its next owner was not told that a handler has returned", "stream", c.cfg.Stream, "key", key, "err", err)
		}
		return err != nil
	}
	for !(c.ctx.Err() != nil && c.node.LeaseLeft() == 0) {
		if !store() {
			return
		}
		pause.For(ctx, reloadDelay)
	}
	// Leave must not wait for an unreachable server. But the node lives on and its lease may resume, so the retries
	// continue in a goroutine that ends with the node.
	go func() {
		for store() {
			pause.For(ctx, reloadDelay)
		}
	}()
}

// pollStraggler looks at the loan of a job. ok is false if the loan has ended, and the message has to be handled here.
func (c *Consumer) pollStraggler(item workItem) (res workResult, ok bool) {
	ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
	defer cancel()
	// The member stores the receipt before it leaves, so they are read in the other order.
	over, overErr := inside.Host(c.node).Session.Conclude(ctx, string(item.straggler.PID), item.straggler.Inc)
	e, err := c.bucket.Get(ctx, c.receiptKey(item.straggler, item.seq))
	if err != nil || (e.Value == nil || e.Foreign) && (!over || overErr != nil) {
		return workResult{backoff: min(max(time.Since(item.queue.firstAttemptAt)/10, pollInterval), time.Second)}, true
	}
	var r stragglerResult
	if json.Unmarshal(e.Value, &r) != nil || !r.Handled {
		c.mu.Lock()
		defer c.mu.Unlock()
		item.queue.straggler = nil
		return res, false
	}
	m := &Message{Key: item.queue.key, Sequence: item.seq, Time: r.Time}
	for _, p := range r.Outputs {
		m.outputs = append(m.outputs, &nats.Msg{Subject: p.Subject, Data: p.Data})
	}
	return workResult{disposition: finished, msg: m}, true
}

// hasStraggler reports whether this member still runs a handler for a key whose partition it has given up. The caller holds c.mu.
func (c *Consumer) hasStraggler(key string) bool { return c.stragglerKeys[key] }
