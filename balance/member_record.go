package balance

import (
	"context"
	"encoding/json"
	"errors"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// membershipCounter numbers the memberships of this process. If an old wish of the same incarnation is
// stored late, its lower number shows that it is old. Nothing else orders the writes that
// one process sent over two servers.
var membershipCounter atomic.Uint64

// A memberRecord is what a member asks of its group, as the bucket holds it.
type memberRecord struct {
	Key string `json:"key"`
	PID string `json:"pid"`
	Inc uint64 `json:"inc"`
	roster.Ask
	// Acked: the member has given up everything that views up to this epoch took from it.
	Acked    uint64 `json:"acked,omitempty"`
	RejoinMS int64  `json:"rejoin_ms,omitempty"`
	Gone     bool   `json:"gone,omitempty"`
	// Since is when the member's node joined the fabric. It is the same in all incarnations of
	// one node.
	Since time.Time `json:"since,omitzero"`
}

func memberKey(group, pid string) string { return lease.KeyGroupMember(group, pid) }

// goneRecordTTL is the server's TTL of a wish that is over.
const goneRecordTTL = time.Minute

func (m *member) setWorkers(ctx context.Context, n int) error {
	return m.updateRecord(ctx, func(a *roster.Ask) { a.Workers = n })
}

func (m *member) setReady(ctx context.Context, ready bool) error {
	return m.updateRecord(ctx, func(a *roster.Ask) { a.Idle = !ready })
}

// updateRecord changes what the member asks for, and writes the wish.
func (m *member) updateRecord(ctx context.Context, change func(*roster.Ask)) error {
	for {
		hold, err := m.host.Session.Held(ctx)
		if err != nil {
			return err
		}
		m.mu.Lock()
		change(&m.ask)
		m.mu.Unlock()
		err = m.writeRecord(ctx, hold.Incarnation, false)
		if err == nil || !errors.Is(err, kv.ErrRefused) {
			return err
		}
		if err := pause.Backoff(ctx, 0); err != nil {
			return err
		}
	}
}

// writeRecord stores the wish for one incarnation. If another write is running, it waits, and then
// stores what is wanted at that time.
func (m *member) writeRecord(ctx context.Context, inc uint64, gone bool) error {
	select {
	case m.writeSem <- struct{}{}:
		defer func() { <-m.writeSem }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	m.mu.Lock()
	m.inc = max(m.inc, inc) // from now on the wish may be stored, even if the write reports an error
	if m.since.IsZero() {
		v, _ := m.host.Members.View()
		if self, ok := v.Find(string(m.node.PID())); ok && self.Inc == inc {
			m.since = self.Since
		}
	}
	w := memberRecord{
		Key: memberKey(m.cfg.Group, string(m.node.PID())), PID: string(m.node.PID()), Inc: inc,
		Ask: m.ask, Acked: m.acked, RejoinMS: m.cfg.Rejoin.Milliseconds(), Gone: gone,
		Since: m.since,
	}
	m.mu.Unlock()
	var ttl time.Duration
	switch {
	case gone && m.cfg.Mode != Default && m.host.Session.Leaving().Err() == nil:
		// The last members of a strict group leave nobody who could note in the view that they have left. As long as
		// their processes live, only these wishes tell it to the next members. A coordinator removes them: see forget.
	case gone:
		ttl = goneRecordTTL + m.cfg.Rejoin
	}
	value, err := json.Marshal(w)
	if err != nil {
		return err
	}
	if !gone {
		defer time.AfterFunc(recordRetryInterval, func() {
			select {
			case m.recheck <- struct{}{}:
			default:
			}
		})
	}
	return m.host.Session.Want(ctx, w.Key, inc, value, ttl)
}

// recordRetryInterval is how long a member waits for a view that has it, with what it asks for, before it writes its wish again.
// Somebody may have removed the wish before a coordinator read it, or an earlier wish was stored after it.
const recordRetryInterval = 10 * time.Second

// missingFromView returns a channel that fires when v, the newest view, has not had this membership for wishAgain.
func (m *member) missingFromView(v *roster.View, hold *lease.Hold) <-chan time.Time {
	self, _ := v.Find(string(m.node.PID()))
	if hold == nil || self.Inc == hold.Incarnation && self.Stay == m.ask.Stay { // Stay never changes
		m.rewriteAt = time.Time{}
		return nil
	}
	if m.rewriteAt.IsZero() {
		m.rewriteAt = time.Now().Add(recordRetryInterval)
	}
	return time.After(time.Until(m.rewriteAt))
}

// rewriteInBackground writes the wish once more, in a goroutine. Meanwhile the feeder still passes on
// views, because they count whatever becomes of the wish. Only the feeder calls repeat, so
// that waiting for wg waits for this goroutine, too.
func (m *member) rewriteInBackground(hold *lease.Hold) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rewriteHold = hold
	if m.rewriting {
		return
	}
	m.rewriting = true
	m.wg.Go(func() {
		for {
			m.mu.Lock()
			hold, acked := m.rewriteHold, m.acked
			m.rewriteHold, m.rewriting = nil, hold != nil
			m.mu.Unlock()
			if hold == nil {
				return
			}
			if m.rewriteRecord(hold) {
				m.reconciler.noteAckStored(hold.Incarnation, acked)
			}
		}
	})
}

// rewriteRecord writes the wish once more, and gives up when the hold ends: the share must end
// with the hold, whatever becomes of the wish.
func (m *member) rewriteRecord(hold *lease.Hold) bool {
	ctx, cancel := context.WithCancel(m.stop)
	defer cancel()
	defer context.AfterFunc(hold.Context(m.cfg.Grace), cancel)()
	err := m.writeRecord(ctx, hold.Incarnation, false)
	if err != nil {
		m.cfg.Logger.Debug("wish not repeated", "group", m.cfg.Group, "err", err)
	}
	return err == nil
}
