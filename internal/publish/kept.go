package publish

import (
	"cmp"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// An underway is a message on a link. If it is in parts, the first part, which names it, may be acknowledged
// long before the last.
type underway struct {
	kind   wire.Kind
	id     uint64
	secret string
	first  uint64 // number of the message, or of its first part
	last   uint64 // of its last part; 0 until that is sent
}

// heardState handles a state that the receiver sent.
func (l *Link) heardState(st window.State, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return
	}
	progress, again := l.win.Heard(st)
	l.busy.Store(!l.win.Idle())
	l.heard = true
	l.unheard.Store(0)
	l.quiet.heard(now, progress || !l.win.Idle() && !st.Hold)
	n, bytes := 0, uint64(0)
	for n < len(l.kept) && l.kept[n].last <= l.win.Acked() {
		bytes += l.kept[n].size
		l.kept[n].release()
		l.kept[n] = nil
		n++
	}
	l.flight.Heard(bytes, now)
	l.window = max(l.window, st.Grant.Bytes-min(st.Grant.Bytes, l.flight.Acked()))
	l.b.acked.Add(int64(bytes))
	if l.kept = l.kept[n:]; len(l.kept) == 0 {
		l.kept = nil
	}
	for len(l.larges) > 0 && l.larges[0].last != 0 && l.larges[0].last <= l.win.Acked() {
		l.larges = l.larges[1:]
	}
	if progress {
		close(l.space)
		l.space = make(chan struct{})
	}
	if again {
		l.flight.Lost()
		l.again()
	}
}

// again publishes all kept parcels once more. The caller holds l.mu.
func (l *Link) again() {
	b := l.b
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range l.kept {
		b.queue.again(p)
	}
	b.rouse()
}

// pending returns the messages that are not acknowledged, in order. It leaves out a message in parts if not
// all parts are sent: its sender gets the error from its own call. The caller holds l.mu.
func (l *Link) pending() []underway {
	var pending []underway
	for _, p := range l.larges {
		if p.last != 0 {
			pending = append(pending, p)
		}
	}
	for _, p := range l.kept {
		if p.loan != nil {
			continue // a part
		}
		r := wire.NewFrameReader(p.buf)
		seq := p.last - uint64(p.n) + 1
		for it := (wire.Item{}); r.Next(&it); seq++ {
			if seq > l.win.Acked() && it.Kind != wire.KindPart && !it.More {
				pending = append(pending, underway{kind: it.Kind, id: it.ID, secret: it.Secret, first: seq})
			}
		}
	}
	slices.SortFunc(pending, func(a, b underway) int { return cmp.Compare(a.first, b.first) })
	return pending
}

// bounced notes that nobody received a message or a probe of the link.
func (l *Link) bounced(k wire.Kind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quiet.bounce()
	if k == wire.KindProbe {
		l.refused++
	}
	l.b.links.wake.Set()
}

// reached reports whether the receiver may have received a message. If no probe reached it, no message did.
// The caller holds l.mu.
func (l *Link) reached() bool {
	return l.heard || l.refused < l.asked
}

// Unacknowledged returns how many messages are not acknowledged, without those whose senders await an answer.
func (l *Link) Unacknowledged() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.pending() {
		if !p.kind.Awaits() {
			n++
		}
	}
	return n
}

// Acknowledged returns how many bytes the receiver has accepted. The acknowledgement of further bytes may still be on
// its way.
func (l *Link) Acknowledged() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(l.flight.Acked())
}
