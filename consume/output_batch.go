package consume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"
)

// A share is the part of a batch that comes from one lane: its first n results, and its progress after
// them.
type share struct {
	l     *lane
	n     int
	r     cursor
	ahead uint64 // that of the lane, when the batch is stored
	guard uint64 // the sequence of the progress record that this one replaces
	place int    // the place of the progress record in the batch, from 0
}

// A batch is stored as a whole or not at all. The server stores it only if each partition in it still has
// the progress record that this member has read or stored last. So the server refuses a batch of a member
// that has lost the partition.
type batch struct {
	nonce  string
	shares []share
	msgs   []*nats.Msg
	bytes  int // the size of msgs
}

// gather makes a batch of what the lanes have to store, as far as it fits. The caller holds c.mu.
func (c *Consumer) gather(list []*lane) (b batch, err error) {
	b.nonce = nuid.Next()
	for _, l := range list {
		if l.stale {
			continue
		}
		s := share{l: l, guard: l.mark, ahead: l.ahead}
		room := c.most - len(b.msgs) - 1
		for _, r := range l.results {
			// A result that is larger than c.most is sent alone. If the server refuses it, shrink drops it.
			if (len(r.msgs) > room || b.bytes+r.bytes > maxBatchBytes) && len(b.msgs) > 0 {
				break
			}
			room -= len(r.msgs)
			s.n, s.ahead = s.n+1, max(s.ahead, r.seq)
			b.msgs, b.bytes = append(b.msgs, r.msgs...), b.bytes+r.bytes
		}
		if s.n == 0 && (len(l.results) > 0 || room < 0 || b.bytes > maxBatchBytes) {
			break // the rest is for the next batch
		}
		s.r = c.stamp(l, l.after(s.n))
		if s.n == 0 && (l.replaced || s.r.asFarAs(l.stored)) {
			continue
		}
		s.r.SkipChanges = l.skips.changesWith(l.results[:s.n])
		data, err := json.Marshal(mark{s.r.toStore(s.ahead), b.nonce, c.cfg.Group})
		if err != nil {
			return b, err
		}
		s.place = len(b.msgs)
		m := &nats.Msg{Subject: c.markSubject(l.part), Data: data, Header: nats.Header{
			"Nats-Expected-Last-Subject-Sequence": {strconv.FormatUint(s.guard, 10)},
		}}
		if l.marks%rollupEvery == 0 {
			m.Header.Set("Nats-Rollup", "sub")
		}
		l.marks++
		b.msgs, b.bytes = append(b.msgs, m), b.bytes+len(data)
		b.shares = append(b.shares, s)
	}
	return b, nil
}

// send sends a batch, and returns the sequence of its last message.
func (c *Consumer) send(ctx context.Context, b batch) (last uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout(b.bytes))
	defer cancel()
	if !c.atomic {
		return c.sendEach(ctx, b)
	}
	id := nuid.Next()
	for i, m := range b.msgs {
		out := &nats.Msg{Subject: m.Subject, Data: m.Data, Header: nats.Header{"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {strconv.Itoa(i + 1)}}}
		maps.Copy(out.Header, m.Header)
		if i < len(b.msgs)-1 {
			if err := c.js.Conn().PublishMsg(out); err != nil {
				return 0, err
			}
			continue
		}
		out.Header.Set("Nats-Batch-Commit", "1")
		answer, err := c.js.Conn().RequestMsgWithContext(ctx, out)
		if err != nil {
			return 0, err
		}
		var ack struct {
			Seq   uint64              `json:"seq"`
			Count int                 `json:"count"`
			Error *jetstream.APIError `json:"error"`
		}
		if err := json.Unmarshal(answer.Data, &ack); err != nil {
			return 0, err
		}
		if ack.Error != nil {
			return 0, ack.Error
		}
		if ack.Count != len(b.msgs) {
			return 0, fmt.Errorf("JetStream has stored %d of %d messages", ack.Count, len(b.msgs))
		}
		last = ack.Seq
	}
	return last, nil
}

// sendEach sends the messages of one lane one by one. Each is guarded by the progress that was stored last.
func (c *Consumer) sendEach(ctx context.Context, b batch) (last uint64, err error) {
	s := b.shares[0]
	for _, m := range b.msgs {
		out := &nats.Msg{Subject: m.Subject, Data: m.Data, Header: nats.Header{
			"Nats-Expected-Last-Subject-Sequence":         {strconv.FormatUint(s.guard, 10)},
			"Nats-Expected-Last-Subject-Sequence-Subject": {c.markSubject(s.l.part)},
		}}
		maps.Copy(out.Header, m.Header)
		ack, err := c.js.PublishMsg(ctx, out)
		if err != nil {
			return 0, err
		}
		last = ack.Sequence
	}
	return last, nil
}

// codeLargeBatch is JetStream's code for a batch that has more messages than the server allows.
const codeLargeBatch = 10199

// tooLarge reports whether err says that a batch is too large, and how many messages the server allows. most is 0 if
// that is not known.
func tooLarge(err error) (most int, ok bool) {
	e, ok := errors.AsType[*jetstream.APIError](err)
	if !ok || e.ErrorCode != codeLargeBatch {
		return 0, false
	}
	most, _ = strconv.Atoi(e.Description[strings.LastIndexByte(e.Description, ' ')+1:]) // the description ends with it
	return most, true
}

// shrink makes the next batches smaller if err, the answer to b, says that b is too large. Then it returns true.
// Handlers whose outputs for one message are too many are called again, and fail.
func (c *Consumer) shrink(b batch, err error) bool {
	most, ok := tooLarge(err)
	if !ok || len(b.msgs) <= 2 {
		return false
	}
	if most == 0 || most >= len(b.msgs) {
		most = len(b.msgs) / 2
	}
	list := c.with(b)
	c.mu.Lock()
	c.most = max(most, 2)
	list = slices.DeleteFunc(list, func(l *lane) bool {
		return !slices.ContainsFunc(l.results, func(r result) bool { return len(r.msgs) >= c.most })
	})
	c.mu.Unlock()
	if len(list) > 0 {
		c.dismiss(list, "handlers have published more messages than the server stores at once")
	}
	return true
}
