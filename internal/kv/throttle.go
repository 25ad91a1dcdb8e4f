package kv

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// ErrNotSent means that a request's context ended while it waited for its turn. It was not applied,
// and never will be. The error also wraps the context's error.
var ErrNotSent = errors.New("not sent, because earlier requests still wait for the server")

// A Throttle is the congestion control for a node's requests. The server handles all writes to the
// bucket in one queue, so a burst would delay lease renewals, of this node and of others, until
// leases expire. A Throttle keeps the burst in the node instead, where renewals can bypass it.
//
// Each request takes a slot, and an [inFlightLimit] decides how many there are. Requests wait in
// order within their [Lane], and the lanes take turns.
type Throttle struct {
	mu       sync.Mutex // guards the fields below
	limit    inFlightLimit
	inFlight int // the slots that are taken
	lanes    [laneCount]laneState
	lastLane Lane // of the waiting request that got a slot last
}

type laneState struct {
	waiting  list.List // of chan slot, with capacity 1
	inFlight int
	// advancedAt is when the server last replied to a request that had waited in this lane.
	advancedAt time.Time
}

// A slot allows one request to be in flight. Its zero value belongs to a request that bypasses the
// throttle.
type slot struct {
	lane   Lane
	waited bool
	sample sample
}

// NewThrottle returns a throttle with initialInFlight slots.
func NewThrottle() *Throttle {
	return &Throttle{limit: inFlightLimit{allowed: initialInFlight}}
}

// Do calls request when a slot is free, and returns its error, or one that wraps [ErrNotSent].
func (t *Throttle) Do(ctx context.Context, request func() error) error {
	s, err := t.acquire(ctx, LaneValue, false)
	if err != nil {
		return err
	}
	err = request()
	t.release(s, outcomeOf(ctx, err), 0)
	return err
}

// acquire waits for a slot, which the caller must release. A request that completes earlier ones
// sets atFront, so that started work finishes before more is started.
func (t *Throttle) acquire(ctx context.Context, lane Lane, atFront bool) (slot, error) {
	if lane == laneBypass {
		return slot{}, nil
	}

	t.mu.Lock()
	t.limit.expire(t.inFlight)
	if t.hasSlotFor(lane) { // then nobody waits in this lane
		defer t.mu.Unlock()
		return t.take(lane), nil
	}
	granted := make(chan slot, 1)
	waiting := &t.lanes[lane].waiting
	place := waiting.PushBack(granted)
	if atFront {
		waiting.MoveToFront(place)
	}
	t.mu.Unlock()

	var handover <-chan struct{}
	if lane == laneCheckpoint {
		handover = laneChoiceOf(ctx).handover
	}
	select {
	case s := <-granted:
		if ctx.Err() == nil {
			return s, nil
		}
		t.free(lane)
	case <-ctx.Done():
	case <-handover:
	}

	t.mu.Lock()
	waiting.Remove(place)
	if len(granted) > 0 {
		t.freeLocked(lane)
	}
	t.mu.Unlock()
	if ctx.Err() != nil {
		return slot{}, notSent(ctx)
	}
	return t.acquire(ctx, LaneValue, atFront)
}

func notSent(ctx context.Context) error { return fmt.Errorf("%w: %w", ErrNotSent, ctx.Err()) }

// release adapts the limit to how a request has ended, and frees its slot. ahead is how many
// revisions were used up between the last one that was known when it was sent, and its own.
func (t *Throttle) release(s slot, result outcome, ahead uint64) {
	if s.lane == laneBypass {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if s.waited && result == succeeded {
		t.lanes[s.lane].advancedAt = time.Now()
	}
	delay := t.limit.end(s.sample, result, ahead, t.inFlight)
	if delay > 0 {
		time.AfterFunc(delay, func() { t.free(s.lane) })
	} else {
		t.freeLocked(s.lane)
	}
}

// hasSlotFor reports whether a request of lane may be sent now. One slot beyond the limit is for
// lanes that have none. Otherwise requests that get no reply, such as denied ones, would block all
// lanes until they time out. The caller holds t.mu.
func (t *Throttle) hasSlotFor(lane Lane) bool {
	if t.lanes[lane].inFlight == 0 {
		return t.inFlight <= t.limit.allowed
	}
	return t.inFlight < t.limit.allowed
}

// take returns a slot for lane. The caller holds t.mu.
func (t *Throttle) take(lane Lane) slot {
	t.inFlight++
	t.lanes[lane].inFlight++
	return slot{lane: lane, sample: t.limit.begin(t.inFlight)}
}

func (t *Throttle) free(lane Lane) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.freeLocked(lane)
}

// freeLocked frees a slot of lane, and gives all free slots to waiting requests.
func (t *Throttle) freeLocked(lane Lane) {
	t.inFlight--
	t.lanes[lane].inFlight--

	for next, ok := t.nextLane(); ok; next, ok = t.nextLane() {
		t.lastLane = next
		s := t.take(next)
		s.waited = true
		waiting := &t.lanes[next].waiting
		waiting.Remove(waiting.Front()).(chan slot) <- s
	}
}

// nextLane returns the next lane, in round-robin order, whose first request may be sent now. The
// caller holds t.mu.
func (t *Throttle) nextLane() (Lane, bool) {
	for i := range laneCount {
		lane := (t.lastLane + 1 + i) % laneCount
		if t.lanes[lane].waiting.Len() > 0 && t.hasSlotFor(lane) {
			return lane, true
		}
	}
	return 0, false
}

// noteRead records the duration of a read, which shows the distance of the server.
func (t *Throttle) noteRead(took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.limit.fastestRead.add(took)
}

// advancedWithin reports whether a request that had waited in lane has succeeded in the last period.
func (t *Throttle) advancedWithin(lane Lane, period time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.lanes[lane].advancedAt) < period
}
