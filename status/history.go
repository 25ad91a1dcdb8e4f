package status

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/token"
)

// ErrNoHistory: the fabric has no recorder, or its recorder began later.
var ErrNoHistory = errors.New("status: nobody records the fabric")

// An EventKind says what an [Event] is about. fabric-node watch uses the same words for the same events.
type EventKind string

const (
	Joined   EventKind = "join"
	Left     EventKind = "leave"
	Failed   EventKind = "fail"
	Lapsed   EventKind = "lapse"    // members had no lease for a while, and so held nothing
	Leader   EventKind = "leader"   // an election has another leader, or none
	Balanced EventKind = "balanced" // a group divides its work anew
	Lost     EventKind = "lost"     // the bucket was lost, and made anew
	Missing  EventKind = "missing"  // some records were not recorded
	Began    EventKind = "began"    // the recorder began, in a fabric that existed before
)

// An Event is something that happened in a fabric.
type Event struct {
	Type EventKind `json:"type"`
	// Time is when the event happened, on the server's clock. For a member that failed, that is when its lease ran out,
	// or when the others had other proof.
	Time time.Time `json:"time"`
	// Until is when the last member of a Lapsed event had a lease again. It is zero if none has yet.
	Until time.Time  `json:"until,omitzero"`
	PID   fabric.PID `json:"pid,omitempty"` // the process that joined, went or leads; empty in a Leader event if nobody leads

	Lapse *Lapse `json:"lapse,omitempty"` // of a Lapsed event

	Incarnation uint64 `json:"incarnation,omitempty"`
	// Reason says, for people, what showed that a member had failed, or why it had no lease.
	Reason string `json:"reason,omitempty"`
	Host   string `json:"host,omitempty"`

	Name   string     `json:"name,omitempty"` // the name of the election or the group
	Term   uint64     `json:"term,omitempty"`
	Token  uint64     `json:"token,omitempty"`
	Before fabric.PID `json:"before,omitempty"` // who led before

	// Group is the new division of the group Name.
	Group *Group `json:"group,omitempty"`
	// Text is the event as a sentence, without its time.
	Text string `json:"text"`
	// Unsettled: no record tells of the event yet, only the present. A later reading may tell it otherwise.
	Unsettled bool `json:"unsettled,omitempty"`

	led string // the elections that a member led when it went: see ledBy
}

// A Lapse says who had no lease, at the same time and for the same reason.
type Lapse struct {
	Members []fabric.PID `json:"members"`
}

// History yields what happened since a moment, the oldest event first, and ends with the present. With
// [Config].Follow it goes on until ctx ends, and looks for new events once a second. If the fabric has no
// recorder, the error is [ErrNoHistory].
//
// An outage is recorded when it is over. So its events may be older than since, and with Follow older than events
// that came before. With Follow, no event is Unsettled.
func History(ctx context.Context, since time.Time, cfg Config) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		r, err := cfg.newReader()
		if err != nil {
			yield(Event{}, err)
			return
		}
		if err := r.streamEvents(ctx, since, func(e Event) bool { return yield(e, nil) }); err != nil {
			yield(Event{}, r.historyError(err))
		}
	}
}

// historyError does the same as explain, and knows the errors of the recorder.
func (r *reader) historyError(err error) error {
	if errors.Is(err, kv.ErrNoRecorder) {
		return fmt.Errorf("%w: %s/%s", ErrNoHistory, r.cfg.Cluster, r.cfg.Env)
	}
	return fmt.Errorf("history of %s/%s: %w", r.cfg.Cluster, r.cfg.Env, publicError(err))
}

// stateKeys are the keys of the records that say what a fabric was like.
var stateKeys = []string{kv.KeyOpen, lease.KeyView(">"), lease.Elections}

// maxPendingEvents is how many events a later record can still correct, or come before.
const maxPendingEvents = 4096

// loadStateAt returns a tale that knows what the fabric was like at a moment, and the records of that moment.
func (r *reader) loadStateAt(ctx context.Context, moment time.Time) (*historyBuilder, []kv.Past, error) {
	b := newHistoryBuilder()
	past, err := r.bucket.Last(ctx, moment, stateKeys...)
	if err != nil {
		return b, nil, err
	}
	for _, p := range past {
		b.apply(p)
	}
	// The last processes to go are in no list of members.
	keys, working := map[string]bool{}, map[uint64]bool{}
	for _, m := range b.members.Members {
		keys[lease.KeyPID(m.PID)] = true
	}
	for _, t := range b.terms {
		if t.ended.IsZero() && token.CheckPID(t.claim.PID) == nil {
			keys[lease.KeyPID(t.claim.PID)], working[t.claim.Inc] = true, t.claim.Job != nil
		}
	}
	for some := range slices.Chunk(slices.Collect(maps.Keys(keys)), 1000) {
		claims, err := r.bucket.Last(ctx, moment, some...)
		if err != nil && !errors.Is(err, kv.ErrNotRecorded) {
			return b, nil, err
		}
		for _, p := range claims {
			b.apply(p)
			b.guests[p.Rev] = working[p.Rev]
		}
	}
	b.hasBaseline, b.events = true, nil
	return b, past, nil
}

// streamEvents returns nil when the caller's loop has ended, or when it has come to the present.
func (r *reader) streamEvents(ctx context.Context, since time.Time, yield func(Event) bool) error {
	b, _, err := r.loadStateAt(ctx, since)
	if err != nil && !errors.Is(err, kv.ErrNotRecorded) {
		return err
	}
	for seq := uint64(0); ; {
		some, err := r.bucket.After(ctx, seq, since)
		if err != nil && (!r.cfg.Follow || ctx.Err() != nil || errors.Is(err, kv.ErrNoRecorder)) {
			return err
		}
		for _, p := range some {
			seq = p.Seq + 1
			b.apply(p)
		}
		ready := max(len(b.events)-maxPendingEvents, 0)
		if len(some) == 0 {
			if !r.cfg.Follow {
				r.addCurrentState(ctx, b)
				b.retract(func(e Event) bool { return e.Unsettled && e.Time.Before(since) })
			}
			ready = len(b.events)
		}
		for _, e := range b.events[:ready] {
			if !yield(e) {
				return nil
			}
		}
		b.events = b.events[ready:]
		switch {
		case len(some) > 0:
		case !r.cfg.Follow:
			return nil
		default:
			if err := pause.For(ctx, snapshotInterval); err != nil {
				return err
			}
		}
	}
}

// addCurrentState tells t what only the bucket knows. If the bucket cannot be read, the tale ends with the records.
func (r *reader) addCurrentState(ctx context.Context, b *historyBuilder) {
	var s snapshot
	if r.readRecords(ctx, &s, r.readRosters) != nil {
		return
	}
	f := s.build(r.cfg)
	if r.diagnoseFailed(ctx, f) == nil {
		f.checkStall()
	}
	b.addUnrecorded(f)
}

// applyLaterRecords tells t what was recorded about a moment after it. An outage leaves no records, so those that tell of
// it are the first ones after the moment.
func (r *reader) applyLaterRecords(ctx context.Context, b *historyBuilder, moment time.Time) error {
	var all []kv.Past
	var horizon time.Time
	more := false // there are records beyond the horizon
	for _, pattern := range []string{lease.Lapses, "c.>"} {
		for seq, first := uint64(0), true; ; {
			some, err := r.bucket.AfterOf(ctx, pattern, seq, moment)
			if err != nil {
				return err
			}
			if len(some) == 0 {
				break
			}
			if first {
				horizon, first = some[0].Stored.Add(outageRecordDelay+kv.MaxLease), false
			}
			all, seq = append(all, some...), some[len(some)-1].Seq+1
			if some[len(some)-1].Stored.After(horizon) {
				more = true
				break
			}
		}
	}
	slices.SortFunc(all, func(x, y kv.Past) int { return cmp.Compare(x.Seq, y.Seq) })
	for _, p := range all {
		b.apply(p)
		b.events = b.events[max(len(b.events)-maxPendingEvents, 0):]
	}
	if !more {
		r.addCurrentState(ctx, b)
	}
	return nil
}

// At returns what the fabric was like at a moment: its members, elections and groups. Members that had no lease then, or had
// gone lately, are in Gone, and Problems says what followed from that. Jobs, streams, mail and vitals are not recorded. If the
// fabric has no recorder, or the recorder began later, the error is [ErrNoHistory].
func At(ctx context.Context, moment time.Time, cfg Config) (*Fabric, error) {
	r, err := cfg.newReader()
	if err != nil {
		return nil, err
	}
	b, past, err := r.loadStateAt(ctx, moment)
	if errors.Is(err, kv.ErrNotRecorded) {
		return nil, fmt.Errorf("%w at %s: %w", ErrNoHistory, moment.Format(time.DateTime), err)
	}
	b.termEnds = map[termID]time.Time{}
	if err == nil {
		err = r.applyLaterRecords(ctx, b, moment)
	}
	if err != nil {
		return nil, r.historyError(err)
	}
	s := snapshot{now: moment, past: true, verifyLeases: true, history: b}
	for _, p := range past {
		switch {
		case p.Key == kv.KeyOpen:
			s.open = p.Entry
		case strings.HasPrefix(p.Key, lease.KeyView("")):
			s.views = append(s.views, p.Entry)
		default:
			s.elections = append(s.elections, p.Entry)
		}
	}
	if err := cmp.Or(s.parse(), r.readJobs(ctx, &s), r.loadDepartedClaims(ctx, &s)); err != nil {
		return nil, r.historyError(err)
	}
	coordinator, listed := s.members.Find(s.members.PID)
	s.coordinatorAlive = listed && s.alive(coordinator.PID, coordinator.Inc)
	f := s.build(r.cfg)
	f.findPastProblems()
	return f, nil
}

// loadDepartedClaims reads the claims of the members that had gone lately at the moment of s.
func (r *reader) loadDepartedClaims(ctx context.Context, s *snapshot) error {
	if s.members == nil || len(s.members.Gone) == 0 {
		return nil
	}
	var keys []string
	for _, d := range s.members.Gone {
		if token.CheckPID(d.PID) == nil {
			keys = append(keys, lease.KeyPID(d.PID))
		}
	}
	slices.Sort(keys)
	claims, err := r.bucket.Last(ctx, s.now, slices.Compact(keys)...)
	s.claims = map[string]kv.Entry{}
	for _, p := range claims {
		s.claims[lease.PIDOf(p.Key)] = p.Entry
	}
	if errors.Is(err, kv.ErrNotRecorded) {
		return nil
	}
	return err
}
