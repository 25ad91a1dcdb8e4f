package consume

import (
	"context"

	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	// maxScan is how many messages one scan looks at. Then the key that has waited longest begins the next one.
	maxScan = 50_000
	// If a message of a key had to be read by its sequence, and has at most small bytes, the next few are read together.
	small     = 16 << 10
	readAhead = 32
)

// fetch reads the message of a job from the stream. It returns nil if the stream does not have it.
func (c *Consumer) fetch(j job) (*Message, error) {
	m, err := c.lookup.message(c.ctx, j.seq)
	if err != nil {
		return nil, err
	}
	if err := c.checkSameStream(j.s.l, m); err != nil {
		return nil, err
	}
	if m != nil && !m.restore(j.s.key) {
		return nil, nil
	}
	var next []uint64
	c.mu.Lock()
	if m == nil {
		c.lanes.lost++
	} else if j.s.tries < rereadAfter {
		c.lanes.fill(j.s, m)
	}
	if m != nil && j.s.tries == 0 && !j.again && m.size() <= small && c.lanes.fits(readAhead*m.size()) {
		for _, e := range j.s.queue[1:min(len(j.s.queue), readAhead)] {
			if e.m == nil {
				next = append(next, e.seq)
			}
		}
	}
	stuck := j.s.tries > 0
	c.mu.Unlock()
	if m == nil && stuck {
		c.cfg.Logger.Warn("message was deleted: its key goes on", "stream", c.cfg.Stream, "seq", j.seq, "key", j.s.key)
	}
	each(next, func(seq uint64) {
		if m, _ := c.lookup.smallMessage(c.ctx, seq); m != nil && m.restore(j.s.key) { // otherwise its own job finds out why
			c.mu.Lock()
			defer c.mu.Unlock()
			c.lanes.fill(j.s, m)
		}
	})
	return m, nil
}

// checkSameStream returns errStreamChanged if m was read from a stream that has replaced the one of the lane. That can be
// so only if m is nil, or is newer than all that the readers have seen. The readers then reload the partitions.
func (c *Consumer) checkSameStream(l *lane, m *Message) error {
	c.mu.Lock()
	seen, created := m != nil && !m.Time.After(c.newest.LastAt), l.record.Created
	c.mu.Unlock()
	if seen {
		return nil
	}
	info, err := c.in.info(c.ctx)
	if err == nil && !info.Created.Equal(created) {
		return errStreamChanged
	}
	return err
}

// A search is what a scan looks for and has found, for one key.
type search struct {
	gap
	seqs []uint64
	full bool // seqs has as many as the strand may keep
}

// end returns up to which sequence seqs has all messages of the key, if the scan has come to the sequence to. The gap of
// the strand may have grown meanwhile, and the scan has not looked for these messages.
func (f *search) end(to uint64) uint64 {
	if f.full {
		return f.seqs[len(f.seqs)-1]
	}
	return min(to, f.upto)
}

// scan finds the sequences of messages that strands have left in the stream, until the consumer ends. To ask the server for
// the next message of a key takes long in a stream with many subjects. So one consumer reads the subjects for all keys.
func (c *Consumer) scan() {
	for {
		select {
		case <-c.blind:
		case <-c.ctx.Done():
			return
		}
		c.mu.Lock()
		list, most, searches := c.lanes.sought(), c.lanes.known(), map[string]*search{}
		for _, s := range list {
			searches[s.key] = &search{gap: s.gap}
		}
		c.mu.Unlock()
		if len(list) == 0 {
			continue
		}
		lead := searches[list[0].key]
		to, err := c.search(c.ctx, lead, searches, max(minKnown, min(most, maxScan/len(list))))
		if err != nil {
			c.warn("messages not found: trying again", err)
			pause.For(c.ctx, loadAgain)
		}
		c.mu.Lock()
		for _, s := range append(list[1:], list[0]) { // the first one waits longest now
			f := searches[s.key]
			c.lanes.found(s, lead.after, f.end(to), f.seqs)
		}
		c.hire()
		c.place()
		c.mu.Unlock()
	}
}

// search reads the gap of lead, and gives each search at most most messages. It returns how far it has come.
func (c *Consumer) search(ctx context.Context, lead *search, searches map[string]*search, most int) (to uint64, err error) {
	to, n, ended := lead.after, 0, true
	err = c.in.headers(ctx, lead.after, c.cfg.KeyToken, false, func(m *Message, _ uint64) bool {
		if f := searches[m.Key]; f != nil && !f.full && f.after < m.Sequence && m.Sequence <= f.upto {
			f.seqs = append(f.seqs, m.Sequence)
			f.full = len(f.seqs) == most
		}
		to, n = m.Sequence, n+1
		ended = to < lead.upto && n < maxScan && !lead.full
		return ended
	})
	if err != nil || !ended {
		return to, err
	}
	// The consumer has no more messages. They were deleted, or its server is behind the leader.
	if to >= lead.upto {
		return to, nil
	}
	next, end, err := c.lookup.headerFrom(ctx, to+1)
	switch {
	case err != nil:
		return to, err
	case next != nil:
		pause.For(ctx, firstWait)
		return next.Sequence - 1, nil
	case end < lead.upto:
		return to, c.lookup.endsBefore(lead.upto, end)
	}
	return lead.upto, nil
}
