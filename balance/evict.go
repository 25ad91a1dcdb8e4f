package balance

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// An eviction is the stored request of an operator that a member gets no work. It applies to the
// incarnation Inc and to later incarnations of the same node. A record with Inc 0 undoes the eviction.
type eviction struct {
	Key   string    `json:"key"`
	PID   string    `json:"pid"`
	Inc   uint64    `json:"inc"`
	Since time.Time `json:"since"`
	Nonce string    `json:"nonce"`
	// Node is when the member's node joined the fabric, which identifies the node across incarnations. It
	// is zero if the member record lacks that time.
	Node time.Time `json:"node,omitzero"`
}

// evictionTTL is how long the server keeps an eviction. After that, coordinators rely on the view, which
// also says that the member is evicted.
const evictionTTL = 7 * 24 * time.Hour

func parseEviction(e kv.Entry) (x eviction, ok bool) {
	err := json.Unmarshal(e.Value, &x)
	return x, err == nil && x.Key == e.Key && e.Key != "" && x.PID != ""
}

// appliesTo reports whether the member with the record w is evicted.
func (ev eviction) appliesTo(w memberrecord.Record) bool {
	restored := ev.Inc == 0                                 // or never evicted
	sameNode := !w.Since.IsZero() && ev.Node.Equal(w.Since) // even if it has lost its lease since
	return !restored && (ev.Inc == w.Inc || sameNode)
}

// markEvicted sets whether m, whose record is w, is evicted. The newest eviction of the PID decides or, if
// that has expired, the previous view. For that fallback, the view also stores when the node of an evicted
// member joined.
func (t *memberTracker) markEvicted(m *roster.Member, w memberrecord.Record, view viewIndex) {
	x, known := t.evictions[w.PID]
	if old := view.members[w.PID]; !known && old != nil && old.Evicted {
		x = eviction{Inc: old.Inc, Node: old.Since}
	}
	m.Evicted = x.appliesTo(w)
	m.Since = time.Time{}
	if m.Evicted {
		m.Since = w.Since
	}
}

// Evict takes all indices and partitions of the group from the member pid. Use it for a member that is
// running but works badly. The member stays in the group, and its callbacks report the loss as usual. The
// eviction lasts until the process restarts or [Restore] is called; losing the lease and rejoining does not
// end it.
//
// Evict returns when the view shows that the member has nothing left. In a strict mode that waits until the
// member has stopped the work, or its lease has expired. Evict also returns if another process has
// taken the member's place under its PID. If progress is not nil, it is called whenever the
// remaining number changes.
//
// node need not be in the group, and may be passive. If pid is not in the group, the error wraps
// [ErrNoMember].
func Evict(ctx context.Context, node *fabric.Node, group string, pid fabric.PID, progress func(left int)) (err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

	return setEvicted(ctx, node, group, pid, true, progress)
}

// Restore undoes [Evict]. It returns when the group's view no longer shows the member as evicted.
func Restore(ctx context.Context, node *fabric.Node, group string, pid fabric.PID) (err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

	return setEvicted(ctx, node, group, pid, false, nil)
}

func setEvicted(ctx context.Context, node *fabric.Node, group string, pid fabric.PID, evicted bool, progress func(left int)) error {
	if err := checkGroup(group); err != nil {
		return err
	}
	host := inside.Host(node)
	ctx, cancel := host.Outage.UntilNodeEnds(ctx)
	defer cancel()

	r, err := followViews(ctx, node, group)
	if err != nil {
		return fmt.Errorf("balance: evict %s: %w", pid, err)
	}
	defer r.Close()
	v, _ := r.View()
	m, ok := v.Find(string(pid))
	if !ok {
		return fmt.Errorf("balance: evict %s: %w", pid, ErrNoMember)
	}
	x := eviction{Key: bucketkey.Eviction(group, string(pid)), PID: string(pid), Since: time.Now().UTC(), Nonce: nuid.Next()}
	if evicted {
		w, err := readRecord(ctx, host.Session.Bucket(), group, x.PID)
		if err != nil {
			return fmt.Errorf("balance: evict %s: %w", pid, err)
		}
		x.Inc = m.Inc
		if w.Inc == m.Inc {
			x.Node = w.Since
		}
	}
	if err := x.write(ctx, host.Session.Bucket()); err != nil {
		return fmt.Errorf("balance: evict %s: %w", pid, err)
	}
	last := -1
	err = r.Await(ctx, func(v *roster.View) (bool, <-chan struct{}, error) {
		m, ok := v.Find(string(pid))
		left := 0
		if ok {
			left = countHeld(v, m)
		}
		if left != last && progress != nil {
			progress(left)
		}
		last = left

		switch {
		case !ok: // the member has gone, so there is nothing to wait for
			return true, nil, nil
		case !evicted:
			return !m.Evicted, nil, nil
		case !m.Evicted && m.Inc != x.Inc: // the member has restarted, or has rejoined after a lost lease
			w, err := readRecord(ctx, host.Session.Bucket(), group, x.PID)
			return err == nil && !x.appliesTo(w), nil, err
		}
		return m.Evicted && left == 0, nil, nil
	})
	if err != nil {
		return fmt.Errorf("balance: evict %s: %w", pid, err)
	}
	return nil
}

// readRecord returns the member record of a PID, or the zero record if it has no valid one.
func readRecord(ctx context.Context, b *kv.Bucket, group, pid string) (memberrecord.Record, error) {
	e, err := b.Get(ctx, memberrecord.Key(group, pid))
	if w, ok := memberrecord.Parse(e); ok {
		return w, err
	}
	return memberrecord.Record{}, err
}

// write stores ev in place of any earlier eviction of the PID.
func (ev eviction) write(ctx context.Context, b *kv.Bucket) error {
	value, err := json.Marshal(ev)
	if err != nil {
		return err
	}

	// Unlike kv.Bucket.Update, this retries every failed read, so that an operator's command outlasts
	// an election of the servers.
	for n := 0; ; n++ {
		e, err := b.Get(ctx, ev.Key)
		if err == nil {
			if _, err = b.Settle(ctx, ev.Key, e.Rev, value, evictionTTL); err == nil || !errors.Is(err, kv.ErrRefused) {
				return err
			}
		}
		if waitErr := pause.Backoff(ctx, n); waitErr != nil {
			return fmt.Errorf("%w: %w", waitErr, err)
		}
	}
}

// countHeld returns how many indices or partitions a member has in a view, including those that it has yet
// to release.
func countHeld(v *roster.View, m *roster.Member) int {
	k := placement.ParseKind(v.Kind)
	if k.ListsIndices() || k.Partitioned {
		return placement.Set(m.Slots).Union(placement.Set(m.Revoking)).Count()
	}
	return placement.Workers(m)
}
