package statuswatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/status"
)

const (
	// maxEvents limits the events that a History keeps.
	maxEvents = 5000
	// maxStoredObjects limits the snapshots that are kept while no recorder is known. It counts the
	// members, elections and groups in all of them together, and corresponds to about 50 MB.
	maxStoredObjects = 50_000
	// recorderPollInterval is how often a watcher checks whether a recorder has been created, while
	// no member joins.
	recorderPollInterval = 5 * time.Minute
	// maxRecorderMisses is how many times a watcher retries, once a second, when a known recorder stops
	// responding. The recorder has no responder while the servers start.
	maxRecorderMisses = 60
)

// A History holds the events of the last hour. They come from the fabric's recorder or, if there is none,
// from the snapshots that the watcher has seen.
type History struct {
	From     time.Time // the history is complete from this time on
	Recorded bool
	// NoRecorder says that the watcher has looked for a recorder in vain. Until it has looked,
	// neither this nor Recorded is set.
	NoRecorder bool
	Events     []status.Event // the oldest first; never modified
	First      uint64         // the running number of Events[0]

	snapshots []*status.Fabric
}

// add appends events, and drops the oldest ones that exceed the age or count limit.
func (h History) add(events ...status.Event) History {
	all := append(slices.Clip(h.Events), events...)
	for i := len(h.Events); i < len(all); i++ {
		all[i].Group = nil // groups are large, and At returns them on demand
	}
	drop := max(0, len(all)-maxEvents)
	for drop < len(all) && time.Since(all[drop].Time) > 2*Window {
		drop++
	}
	h.Events, h.First = all[drop:], h.First+uint64(drop)
	return h
}

// reset returns an empty history. Its numbering skips ahead of h's, so that viewers notice the reset.
func (h History) reset() History { return History{First: h.First + uint64(len(h.Events)) + 1} }

// Span returns the length of the timeline that ends at end: an hour, or less if the history is shorter.
func (h History) Span(end time.Time) time.Duration {
	return min(Window, max(5*time.Minute, end.Sub(h.From).Truncate(time.Minute)+time.Minute))
}

// followRecorder keeps the history up to date from the recorder until ctx is canceled.
func (w *Watcher) followRecorder(ctx context.Context) {
	wait := recorderPollInterval
	for ctx.Err() == nil {
		before := w.current.Get().Fabric
		err := w.loadAndFollow(ctx, time.Now().Add(-Window))
		if errors.Is(err, status.ErrNoHistory) {
			w.recorderMisses++
			if !w.history.Get().Recorded || w.recorderMisses > maxRecorderMisses {
				w.noteMissingRecorder()
				// The first process creates the recorder, but perhaps only after it has become
				// visible.
				if w.awaitJoin(ctx, before, wait) {
					wait = retryDelay
				} else {
					wait = min(4*wait, recorderPollInterval)
				}
				continue
			}
		}
		w.cfg.Logger.Debug("cannot read the history", "err", err)
		pause.For(ctx, retryDelay)
	}
}

// noteMissingRecorder lets recordLocally take over.
func (w *Watcher) noteMissingRecorder() {
	w.history.Update(func(h History) (History, bool) {
		changed := !h.NoRecorder
		if h.Recorded {
			h = h.reset()
		}
		h.NoRecorder = true
		return h, changed
	})
}

// awaitJoin waits until the fabric's bucket or its list of members differs from that of before,
// which may be nil. It reports false if the timeout passes first, or ctx is done.
func (w *Watcher) awaitJoin(ctx context.Context, before *status.Fabric, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		now, changed := w.current.Load()
		if f := now.Fabric; f != nil && (before == nil || f.Level != before.Level || f.Epoch != before.Epoch) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// loadAndFollow loads the events since a time, and then appends new ones as they happen. It returns nil
// when a lease lapse is recorded. A lapse can change earlier events, so the caller must load the history
// again.
func (w *Watcher) loadAndFollow(ctx context.Context, since time.Time) error {
	cfg, from := w.cfg.Fabric, since
	_, err := status.At(ctx, since, cfg)
	known := err == nil
	var events []status.Event
	type key struct {
		time time.Time
		text string
	}
	have := map[key]bool{}
	for ev, err := range status.History(ctx, since, cfg) {
		if err != nil {
			return err
		}
		if !known { // the recorder began with this event
			from, known = ev.Time, true
		}
		if !ev.Unsettled {
			events, have[key{ev.Time, ev.Text}] = append(events, ev), true
		}
	}
	if !known {
		from = time.Now()
	}
	w.recorderMisses = 0
	w.history.Update(func(h History) (History, bool) { // the recorder's events replace those derived from snapshots
		h = h.reset()
		h.From, h.Recorded = from, true
		return h.add(events...), true
	})
	cfg.Follow = true
	for ev, err := range status.History(ctx, since, cfg) {
		switch {
		case err != nil:
			return err
		case have[key{ev.Time, ev.Text}]:
		case ev.Type == status.Lapsed:
			return nil
		default:
			w.history.Update(func(h History) (History, bool) { return h.add(ev), true })
		}
	}
	return nil
}

// recordLocally adds the snapshot now to the history if no recorder is known. before is the
// previous snapshot, or nil if the watch has just started.
func (w *Watcher) recordLocally(before, now *status.Fabric) {
	w.history.Update(func(h History) (History, bool) {
		if h.Recorded {
			return h, false
		}
		if before == nil && len(h.snapshots) > 0 && now.Time.Sub(h.snapshots[len(h.snapshots)-1].Time) > lingerDelay {
			noRecorder := h.NoRecorder
			h = h.reset() // the watcher was paused, so the history has a hole
			h.NoRecorder = noRecorder
		}
		if h.From.IsZero() {
			h.From = now.Time
		}
		if before == nil && len(h.snapshots) > 0 {
			before = h.snapshots[len(h.snapshots)-1]
		}
		var events []status.Event
		if before != nil {
			events = diffEvents(before, now)
			sameWork := slices.EqualFunc(before.Groups, now.Groups, sameGroup) && slices.EqualFunc(before.Limits, now.Limits, sameLimit)
			if len(events) == 0 && before.Epoch == now.Epoch && sameWork {
				return h, false
			}
		}
		h.snapshots = append(slices.Clip(h.snapshots), now)
		for total := 0; ; total = 0 {
			for _, f := range h.snapshots {
				total += len(f.Members) + len(f.Elections) + len(f.Groups) + 10
			}
			if len(h.snapshots) == 1 || total <= maxStoredObjects && now.Time.Sub(h.snapshots[1].Time) < Window {
				break
			}
			h.snapshots = h.snapshots[1:]
			h.From = h.snapshots[0].Time
		}
		return h.add(events...), true
	})
}

func sameGroup(a, b status.Group) bool { return a.Name == b.Name && a.Epoch == b.Epoch }

func sameLimit(a, b status.Limit) bool {
	return a.Name == b.Name && slices.EqualFunc(a.Seats, b.Seats, func(x, y status.Seat) bool { return x.PID == y.PID })
}

// At returns the state of the fabric at a past moment.
//
// A watcher looks for a recorder only while it has viewers. Until it has found one, At prefers the
// snapshots in memory, which also work during an outage, and asks the recorder for earlier moments.
func (w *Watcher) At(ctx context.Context, moment time.Time) (*status.Fabric, error) {
	h := w.history.Get()
	if h.Recorded {
		return w.recordedAt(ctx, moment)
	}
	for _, f := range slices.Backward(h.snapshots) {
		if !f.Time.After(moment) {
			then := *f
			then.Time, then.Mail, then.Problems, then.DeadLetters = moment, []status.Mail{}, []status.Problem{}, 0
			then.Jobs, then.Streams, then.Unread = []status.Job{}, []status.Stream{}, nil // they change between the kept snapshots
			then.Locks = status.Locks{Busiest: []status.Lock{}}
			then.Values = status.Values{Sets: []status.ValueSet{}}
			then.Members = slices.Clone(f.Members)
			for i := range then.Members {
				then.Members[i].Vitals, then.Members[i].Silent, then.Members[i].Mail = nil, false, 0
			}
			return &then, nil
		}
	}
	return status.At(ctx, moment, w.cfg.Fabric)
}

// recordedAt is At for a fabric that is known to have a recorder.
func (w *Watcher) recordedAt(ctx context.Context, moment time.Time) (*status.Fabric, error) {
	if outage := w.current.Get().Outage; outage != nil {
		return nil, outage.Err
	}
	f, err := status.At(ctx, moment, w.cfg.Fabric)
	if errors.Is(err, status.ErrNoHistory) && !errors.Is(err, kv.ErrNotRecorded) { // as while the servers start
		return nil, errors.New("the recorder does not respond")
	}
	return f, err
}

// diffEvents derives events from the differences between two snapshots.
func diffEvents(before, now *status.Fabric) (events []status.Event) {
	add := func(kind status.EventKind, e status.Event, format string, args ...any) {
		e.Type, e.Time, e.Text = kind, now.Time, fmt.Sprintf(format, args...)
		events = append(events, e)
	}
	incarnations := map[string]uint64{}
	for _, m := range now.Members {
		incarnations[string(m.PID)] = m.Incarnation
	}
	gone := map[string]status.Departure{}
	for _, d := range now.Gone {
		gone[string(d.PID)] = d
	}
	was := map[string]uint64{}
	for _, m := range before.Members {
		was[string(m.PID)] = m.Incarnation
		if incarnations[string(m.PID)] == m.Incarnation || lease.IsRemoval(m.Meta) {
			continue
		}
		e := status.Event{PID: m.PID, Incarnation: m.Incarnation, Host: m.Host}
		d, known := gone[string(m.PID)]
		switch {
		case known && d.Failed:
			e.Reason = d.Reason
			add(status.Failed, e, "%s failed: %s", m.PID, d.Reason)
		default:
			add(status.Left, e, "%s left", m.PID)
		}
	}
	for _, m := range now.Members {
		if was[string(m.PID)] != m.Incarnation && !lease.IsRemoval(m.Meta) {
			add(status.Joined, status.Event{PID: m.PID, Incarnation: m.Incarnation, Host: m.Host}, "%s joined on %s", m.PID, m.Host)
		}
	}
	for _, d := range now.Gone {
		known := func(o status.Departure) bool { return o.Removed && o.Incarnation == d.Incarnation }
		if d.Removed && !slices.ContainsFunc(before.Gone, known) {
			add(status.Removed, status.Event{PID: d.PID}, "%s was removed", d.PID)
		}
	}
	led := map[string]status.Election{}
	for _, e := range before.Elections {
		led[e.Name] = e
	}
	for _, e := range now.Elections {
		old := led[e.Name]
		if e.PID == old.PID && e.Token == old.Token {
			continue
		}
		event := status.Event{PID: e.PID, Name: e.Name, Term: e.Term, Token: e.Token, Before: old.PID}
		switch {
		case e.Job || e.Seat:
		case e.PID == "":
			add(status.Leader, event, "%s has no leader", e.Name)
		case old.PID != "" && old.PID != e.PID:
			add(status.Leader, event, "%s leads %s, term %d, after %s", e.PID, e.Name, e.Term, old.PID)
		default:
			add(status.Leader, event, "%s leads %s, term %d", e.PID, e.Name, e.Term)
		}
	}
	return events
}
