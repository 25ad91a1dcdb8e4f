package contract

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A fencedWrite stores something under key.
type fencedWrite func(ctx context.Context, key string) error

// fencedWrites lists every call that writes under a fence. A consumer group stores its progress
// with Group.PutWithToken, and a job its record with Term.Put.
var fencedWrites = map[string]struct {
	prepare    func(*outageCell) fencedWrite
	oneAtATime bool // the call is not for concurrent use
	noRetry    bool // the call fails when its request times out
	// timesItsRead says that the call withholds its write if less time is left than the read of its
	// fence took. So a stall during that read fails one call.
	timesItsRead bool
}{
	"Term.Put": {prepare: func(c *outageCell) fencedWrite {
		term := c.term()
		return func(ctx context.Context, key string) error { return term.Put(ctx, key, nil) }
	}},
	"Term.Note": {oneAtATime: true, prepare: func(c *outageCell) fencedWrite {
		term := c.job()
		return func(ctx context.Context, key string) error { return term.Note(ctx, key) }
	}},
	"Step": {oneAtATime: true, prepare: func(c *outageCell) fencedWrite {
		term := c.job()
		return func(ctx context.Context, key string) error {
			return errorOf(election.Step(ctx, term, key, func(context.Context) (int, error) { return 1, nil }))
		}
	}},
	"StreamPublisher.Publish": {prepare: func(c *outageCell) fencedWrite {
		p := c.publisher()
		return func(ctx context.Context, key string) error { return errorOf(p.Publish(ctx, "work."+key, nil)) }
	}},
	"Group.Put": {noRetry: true, timesItsRead: true, prepare: func(c *outageCell) fencedWrite {
		g := c.group(c.a)
		return func(ctx context.Context, key string) error { return g.Put(ctx, 0, key, nil) }
	}},
	"Group.PutWithToken": {noRetry: true, timesItsRead: true, prepare: func(c *outageCell) fencedWrite {
		g := c.group(c.a)
		token := natstest.Must(g.Token(0))(c.t)
		return func(ctx context.Context, key string) error { return g.PutWithToken(ctx, 0, token, key, nil) }
	}},
	"Task.Put": {timesItsRead: true, prepare: func(c *outageCell) fencedWrite {
		task := c.task()
		return func(ctx context.Context, key string) error { return task.Put(ctx, key, nil) }
	}},
}

// A writeStall holds back the server's replies for a while.
type writeStall struct {
	roundTrip, writeTime time.Duration
	// deadline is that of each call. If it is 0, the calls of a round have half a write to spare,
	// which is too little to rewrite the fence first.
	deadline time.Duration
	// The stall lasts for lostRounds whole rounds of calls, and then for intoNext.
	lostRounds int
	intoNext   time.Duration
	// maxFailedRounds is how many rounds may fail after those.
	maxFailedRounds int
}

var writeStalls = map[string]writeStall{
	"distant server":                 {roundTrip: 100 * time.Millisecond, lostRounds: 1, maxFailedRounds: 4},
	"distant server, rewrite stalls": {roundTrip: 100 * time.Millisecond, lostRounds: 2, maxFailedRounds: 4},
	"slow disk":                      {roundTrip: 2 * time.Millisecond, writeTime: 40 * time.Millisecond, lostRounds: 1, maxFailedRounds: 4},
	"slow disk, rewrite stalls":      {roundTrip: 2 * time.Millisecond, writeTime: 40 * time.Millisecond, lostRounds: 2, maxFailedRounds: 4},
	"ends before the deadline":       {roundTrip: 2 * time.Millisecond, deadline: 5 * time.Second, intoNext: 3500 * time.Millisecond},
	"ends before the next deadline":  {roundTrip: 2 * time.Millisecond, deadline: 500 * time.Millisecond, lostRounds: 1, intoNext: 350 * time.Millisecond},
}

// After a write without a reply, the next call first rewrites its fence. That must neither make
// each timeout cause the next, nor fail a call whose deadline outlasts the stall.
func TestFencedWritesRecoverFromAStall(t *testing.T) {
	natstest.Gate(t)
	for callName, call := range fencedWrites {
		for stallName, stall := range writeStalls {
			for _, writers := range []int{1, 4} {
				outlastsRequest := stall.intoNext > time.Second
				if call.oneAtATime && writers > 1 || call.noRetry && outlastsRequest {
					continue
				}
				if call.timesItsRead && stall.lostRounds > 0 {
					stall.maxFailedRounds = max(stall.maxFailedRounds, 1)
				}
				natstest.RunBubble(t, fmt.Sprintf("%s/%s/%d writers", callName, stallName, writers), func(t *testing.T, s *natstest.Server) {
					c := &outageCell{t: t, server: s, link: s.Link()}
					cfg := c.config("a", c.link)
					cfg.Lease = 2 * time.Minute // so that no renewal delays a round
					c.a = natstest.Must(c.join(t.Context(), cfg))(t)
					rounds := &writeRounds{t: t, write: call.prepare(c), writers: writers}
					stall.check(c, rounds)
				})
			}
		}
	}
}

func (stall writeStall) check(c *outageCell, rounds *writeRounds) {
	c.link.Delay(stall.roundTrip)
	if stall.writeTime > 0 {
		c.server.SlowDisk(natstest.BucketWrites, stall.writeTime)
		c.server.SlowDisk("work.>", stall.writeTime)
	}
	deadline := stall.deadline
	if deadline == 0 {
		deadline = rounds.measure() + (stall.roundTrip+stall.writeTime)/2
	}

	// The replies are released by a timer, because a job's steps wait for them past their deadline.
	const gap = 50 * time.Millisecond
	c.link.CutReplies()
	length := time.Duration(stall.lostRounds)*(deadline+gap) + stall.intoNext
	time.AfterFunc(length-gap/2, c.link.Heal)
	for range stall.lostRounds {
		_ = rounds.run(deadline)
		time.Sleep(gap)
	}

	const total = 10
	var failures []error
	for range total {
		if err := rounds.run(deadline); err != nil {
			failures = append(failures, err)
		}
		time.Sleep(time.Second) // the throttle keeps the slot of an abandoned write for up to this long
	}
	if len(failures) > stall.maxFailedRounds {
		c.t.Errorf("%d of %d rounds with a deadline of %v have failed, want at most %d; the last: %v",
			len(failures), total, deadline, stall.maxFailedRounds, failures[len(failures)-1])
	}
}

// A writeRounds makes rounds of concurrent calls, each with a new key.
type writeRounds struct {
	t       *testing.T
	write   fencedWrite
	writers int
	count   int
}

func (r *writeRounds) run(deadline time.Duration) error {
	r.count++
	errs := make([]error, r.writers)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { errs[i] = r.write(natstest.Within(r.t, deadline), fmt.Sprintf("k%d-%d", r.count, i)) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// measure returns how long a round may take without a stall.
func (r *writeRounds) measure() time.Duration {
	var longest time.Duration
	for range 3 {
		began := time.Now()
		natstest.Check(r.t, r.run(time.Minute))
		longest = max(longest, time.Since(began))
	}
	return longest
}
