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
	"time"
	"unicode"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/token"
)

// openDead checks the stream of dead letters.
func (c *Consumer) openDead(ctx context.Context) error {
	name := c.cfg.DeadLetter
	if name == "" {
		return nil
	}
	info, err := source{c.node, c.js, name}.info(ctx)
	if errors.Is(err, ErrNoStream) {
		return fmt.Errorf("%w; make it: %s", err, advice.Target{}.NATS("stream add %s --subjects %s --defaults", name, "dead.>"))
	}
	if err != nil {
		return err
	}
	if c.dead = info.Config; len(c.dead.Subjects) == 0 {
		return &ConfigError{"DeadLetter", "stream " + name + " has no subject: add one, such as dead.>"}
	}
	return nil
}

// skip gives a message up. If its dead letter cannot be stored, the message is postponed.
func (c *Consumer) skip(m *Message, why error) outcome {
	failure := clip(why.Error(), maxFailure)
	if err := c.bury(m, failure); err != nil {
		c.warn("message not skipped: its dead letter was not stored", err, "seq", m.Sequence, "dead_letter", c.cfg.DeadLetter)
		return outcome{rest: lastWait}
	}
	c.cfg.Logger.Error("message skipped", "stream", c.cfg.Stream, "seq", m.Sequence, "key", m.Key, "attempts", m.Attempt, "err", why)
	if c.cfg.OnSkip != nil {
		c.cfg.OnSkip(m, why)
	}
	m.outputs = nil
	return outcome{verdict: finished, m: m, skip: &Skip{m.Sequence, m.Subject, failure, m.Attempt, time.Now().UTC()}}
}

// bury stores a message in the stream of dead letters, if there is one.
func (c *Consumer) bury(m *Message, failure string) error {
	if c.cfg.DeadLetter == "" {
		return nil
	}
	printable := func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}
	ours := nats.Header{
		"Fabric-Stream": {c.cfg.Stream}, "Fabric-Group": {c.cfg.Group}, "Fabric-Sequence": {strconv.FormatUint(m.Sequence, 10)},
		"Fabric-Subject": {m.Subject}, "Fabric-Attempts": {strconv.Itoa(m.Attempt)}, "Fabric-Failure": {strings.Map(printable, failure)},
		jetstream.ExpectedStreamHeader: {c.cfg.DeadLetter},
		jetstream.MsgIDHeader:          {fmt.Sprintf("%s.%x.%d", c.cfg.Group, m.Time.UnixNano(), m.Sequence)}, // a crash may repeat it
	}
	letter := &nats.Msg{Subject: deadSubject(c.dead.Subjects[0], c.cfg.Group, m.Subject), Data: m.Data, Header: nats.Header{}}
	for name, values := range m.Header {
		if !strings.HasPrefix(name, "Nats-") { // the server would obey these
			letter.Header[name] = values
		}
	}
	maps.Copy(letter.Header, ours)
	if size, limit := int64(letter.Size()), int64(c.dead.MaxMsgSize); size > c.js.Conn().MaxPayload() || limit > 0 && size > limit {
		letter.Data, letter.Header = nil, ours
		ours.Set("Fabric-Too-Large", strconv.Itoa(len(m.Data)))
	}
	ctx, cancel := context.WithTimeout(c.ctx, askFor+time.Duration(len(letter.Data))*10*time.Microsecond)
	defer cancel()
	_, err := c.js.PublishMsg(ctx, letter)
	return err
}

// deadSubject returns a subject that filter matches: * becomes the group, and > the subject of the message.
func deadSubject(filter, group, subject string) string {
	if !token.Literal(subject) {
		subject = group
	}
	tokens := strings.Split(filter, ".")
	for i, t := range tokens {
		if j := slices.Index([]string{"*", ">"}, t); j >= 0 {
			tokens[i] = []string{group, subject}[j]
		}
	}
	return strings.Join(tokens, ".")
}

// toSkip reports whether somebody has asked to skip a message. The caller holds c.mu.
func (c *Consumer) toSkip(m *Message) bool {
	return slices.ContainsFunc(c.requests, func(r request) bool { return !r.Retry && r.Seq == m.Sequence && r.Time.Equal(m.Time) })
}

// obey does what people ask with SkipMessage and RetryMessage, until the consumer ends.
func (c *Consumer) obey() {
	defer c.asked.Close()
	for {
		var again <-chan time.Time
		for _, r := range c.hear() {
			again = time.After(lookEvery)
			if err := c.serve(r); err != nil {
				c.warn("request not done: trying again", err, "seq", r.Seq)
				again = time.After(loadAgain)
				break
			}
		}
		select {
		case <-c.asked.Changed():
		case <-again:
		case <-c.ctx.Done():
			return
		}
	}
}

// hear returns the requests that are in the bucket.
func (c *Consumer) hear() []request {
	changed, _ := c.asked.Take()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range changed {
		c.requests = nil
		_ = json.Unmarshal(e.Value, &c.requests) // without a record there are none
	}
	return c.requests
}

// serve takes the next step for a request, if this member has its message.
func (c *Consumer) serve(r request) error {
	l, done := c.press(r)
	if !done {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, 2*askFor)
	defer cancel()
	if l != nil {
		err := c.checkpoint(ctx, []*lane{l})
		c.mu.Lock()
		w := l.written
		c.mu.Unlock()
		if err != nil || w == nil || !w.covers(r.key(), r.Seq) && !r.Retry || r.Retry && !slices.Contains(w.Retried, r.ID) {
			return err
		}
	}
	return editRequests(ctx, c.bucket, c.cfg.Group, func(list []request) ([]request, error) {
		return slices.DeleteFunc(list, func(o request) bool { return o.ID == r.ID }), nil
	})
}

// press lets the workers do what a request asks for, and reports whether that is done. If it also returns a lane, the
// request must stay until the lane's record says that it is done.
func (c *Consumer) press(r request) (_ *lane, done bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.hire()
	for _, s := range c.busy {
		if !r.Retry && s.cancel != nil && (s.hand.Running || s.lent != nil) && s.first() == r.Seq && s.stored.Equal(r.Time) {
			s.cancel(ErrSkipped)
		}
	}
	l := c.lanes.all[partOf(r.key(), len(c.lanes.all))]
	if l == nil {
		return nil, false
	}
	s := l.keys[r.key()]
	open, lent := r.Seq > l.pos() || s != nil && s.first() <= r.Seq, s != nil && s.loan != nil || c.lent[r.key()]
	if open && s != nil && s.resting && s.timer != nil && (r.Retry || s.first() == r.Seq && c.hurried != r) && s.timer.Stop() {
		c.hurried = r
		c.lanes.wake(s)
	}
	switch {
	case !r.Retry || slices.Contains(l.record.Retried, r.ID):
		return l, !open
	case !open && !lent && !time.Now().Before(l.rests[r.Seq]):
		c.lanes.recall(l, r.key(), r.Seq)
	}
	return nil, open && !lent // each owner tries an open message
}
