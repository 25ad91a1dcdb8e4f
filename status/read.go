package status

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/bucketkey"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/level"
	"github.com/natsfabric/natsfabric/internal/memberrecord"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// Read returns the current state of the fabric. For a fabric that does not exist, it returns an empty state
// and no error. If the bucket has no leader, the error wraps an [OutageError] that says why.
func Read(ctx context.Context, cfg Config) (*Fabric, error) {
	r, err := cfg.newReader()
	if err != nil {
		return nil, err
	}
	return r.read(ctx, r.readRosters, r.addVitals)
}

// read takes a snapshot. It calls rosters to get the views and elections, and vitals to add the members'
// vitals. A watch passes functions that use its caches.
func (r *reader) read(ctx context.Context, rosters func(context.Context, *snapshot) error, vitals func(context.Context, *Fabric) error) (*Fabric, error) {
	var (
		s        snapshot
		counts   mailCounts
		locks    Locks
		locksErr error
		err      error
		wg       sync.WaitGroup
	)
	parts, cancelParts := context.WithCancel(ctx)
	defer cancelParts()
	wg.Go(func() { counts = r.readMail(parts) })
	wg.Go(func() { locks, locksErr = r.readLocks(parts) })
	err = r.readRecords(ctx, &s, rosters)
	if err != nil {
		cancelParts() // in an outage they would use up the time that explainOutage needs
	}
	wg.Wait()
	if err != nil {
		return nil, fmt.Errorf("status of %s/%s: %w", r.cfg.Cluster, r.cfg.Env, r.explainOutage(ctx, publicError(err)))
	}
	if lvl := kv.LevelOf(s.open); lvl > level.Build {
		return nil, &fabric.LevelError{Fabric: lvl, Build: level.Build}
	}
	f := s.build(r.cfg)
	counts.addTo(f)
	f.Locks = locks
	if locksErr != nil {
		f.Unread = append(f.Unread, Unread{"locks", locksErr.Error()})
	}
	if err := cmp.Or(r.addStoredProgress(ctx, f), r.addLosses(ctx, f)); err != nil {
		f.Unread = append(f.Unread, Unread{"consumer groups", err.Error()})
	}
	if err := cmp.Or(vitals(ctx, f), r.diagnoseFailed(ctx, f)); err != nil {
		f.Unread = append(f.Unread, Unread{"vitals", err.Error()})
	}
	f.checkStorage(s.bucketInfo, counts.streams)
	f.findProblems()
	return f, nil
}

// publicError wraps an internal error in the public one that callers can match.
func publicError(err error) error {
	_, foreign := errors.AsType[*lease.ForeignError](err)
	switch {
	case foreign:
		return fmt.Errorf("%w: %w", fabric.ErrBucket, err)
	case errors.Is(err, nats.ErrNoResponders):
		return fmt.Errorf("%w: %w", fabric.ErrNoJetStream, err)
	}
	return err
}

// readRosters reads the views and the elections.
func (r *reader) readRosters(ctx context.Context, s *snapshot) error {
	var (
		errs [2]error
		wg   sync.WaitGroup
	)
	wg.Go(func() { s.views, errs[0] = r.bucket.List(ctx, bucketkey.AllViews) })
	wg.Go(func() { s.elections, errs[1] = r.readElections(ctx) })
	wg.Wait()
	return cmp.Or(errs[:]...)
}

// readElections reads the claims of all elections. There may be thousands, and each takes one request. So
// it keeps more requests in flight than List does, which lets many of them share a write to the socket.
func (r *reader) readElections(ctx context.Context) ([]kv.Entry, error) {
	keys, err := r.bucket.Keys(ctx, bucketkey.AllElections)
	if err != nil {
		return nil, err
	}
	slices.Sort(keys) // cheaper than sorting the records later
	parts := slices.Collect(slices.Chunk(keys, max(len(keys)/16, 256)))
	entries := make([][]kv.Entry, len(parts))
	err = kv.Each(ctx, len(parts), func(ctx context.Context, i int) (err error) {
		entries[i], err = r.bucket.GetAll(ctx, parts[i])
		return err
	})
	return slices.DeleteFunc(slices.Concat(entries...), func(e kv.Entry) bool { return e.Value == nil }), err
}

// readRecords reads the records of the bucket that a snapshot needs.
func (r *reader) readRecords(ctx context.Context, s *snapshot, rosters func(context.Context, *snapshot) error) error {
	var (
		errs [6]error
		wg   sync.WaitGroup // these take one round trip together; readLiveness takes another
	)
	wg.Go(func() { errs[0] = r.readClock(ctx, s) })
	wg.Go(func() { s.open, errs[1] = r.bucket.Get(ctx, bucketkey.Open) })
	wg.Go(func() {
		s.coordinatorClaim, errs[2] = r.bucket.Get(ctx, bucketkey.RosterClaim(bucketkey.MembersRoster))
	})
	wg.Go(func() { errs[3] = rosters(ctx, s) })
	wg.Go(func() { s.reports, errs[4] = readReports(ctx, r.bucket) })
	wg.Go(func() { s.overdue, errs[5] = r.readOverdueWork(ctx) })
	wg.Wait()
	if err := cmp.Or(errs[:]...); err != nil {
		if errors.Is(err, kv.ErrNoBucket) {
			*s = snapshot{now: time.Now()}
			return nil
		}
		if errors.Is(errs[1], kv.ErrNoLeader) { // without a quorum, the other requests may only time out
			return errs[1]
		}
		return err
	}
	var jobsErr error
	wg.Go(func() { jobsErr = r.readJobs(ctx, s) })
	err := r.readLiveness(ctx, s)
	wg.Wait()
	if err := cmp.Or(err, jobsErr); err != nil {
		return err
	}
	return cmp.Or(r.readFollowers(ctx, s), r.readPreemptions(ctx, s))
}

// readClock reads the server's clock and the time of the bucket's last write.
func (r *reader) readClock(ctx context.Context, s *snapshot) error {
	sent := time.Now()
	info, _, err := r.bucket.Inspect(ctx)
	if err == nil {
		s.now, s.written = info.TimeStamp, info.State.LastTime
		s.bucketInfo = info
		r.roundTrip.Store(int64(time.Since(sent)))
	}
	return err
}

// readLiveness reads the PID claims and sessions of the processes that the other records name. They show
// which processes are alive, and when the others departed.
func (r *reader) readLiveness(ctx context.Context, s *snapshot) (err error) {
	if err := s.parse(); err != nil {
		return err
	}
	s.claims, s.sessions, s.coordinatedGroups = map[string]kv.Entry{}, map[string]kv.Entry{}, map[string]bool{}
	take := func(entries []kv.Entry, err error) error {
		for _, e := range entries {
			if p, err := lease.ParsePID(e); err == nil {
				s.claims[p.PID] = e
			} else if p, err := lease.ParseSession(e); err == nil {
				s.sessions[p.PID] = e
			} else if c, err := lease.ParseClaim(e); err == nil && c.Held() && s.listed(&roster.Member{PID: c.PID, Inc: c.Inc}) {
				s.coordinatedGroups[c.Key] = true
			}
		}
		return err
	}
	fresh := false
	if claim, err := lease.ParseClaim(s.coordinatorClaim); err == nil && claim.Held() {
		if err := take(r.bucket.GetAll(ctx, []string{bucketkey.PIDClaim(claim.PID), bucketkey.Session(claim.PID)})); err != nil {
			return err
		}
		session, alive := lease.Alive(s.claims[claim.PID], s.sessions[claim.PID], s.now)
		s.coordinatorAlive = alive && session.Inc == claim.Inc
		if s.coordinatorAlive {
			s.lease, s.leaseEnds = session.Lease(), session.Ends(s.sessions[claim.PID])
			// A new coordinator may not yet have removed the members that crashed together with its
			// predecessor.
			fresh = claim.Term > 1 && s.now.Sub(s.coordinatorClaim.Stored) < s.lease*11/10
		}
	}
	keys := s.groupCoordinatorKeys()
	if (!s.coordinatorAlive || fresh) && len(s.members.Members) > 0 { // the list may be stale, so check every member's lease
		s.verifyLeases = true
		if err := take(r.bucket.List(ctx, bucketkey.AllPIDClaims)); err != nil {
			return err
		}
		if err := take(r.bucket.List(ctx, bucketkey.AllSessions)); err != nil {
			return err
		}
	} else {
		keys = append(keys, s.unlistedKeys()...)
	}
	if err := take(r.bucket.GetAll(ctx, keys)); err != nil {
		return err
	}
	return r.readGroupMembership(ctx, s)
}

// readGroupMembership finds members that have left a group but not the fabric. A group's coordinator
// removes such members from its view, so only groups without a coordinator need to be read.
func (r *reader) readGroupMembership(ctx context.Context, s *snapshot) error {
	s.inGroup = map[string]bool{}
	for _, v := range s.groups {
		if s.coordinated(v) {
			continue
		}
		entries, err := r.bucket.List(ctx, bucketkey.GroupMember(groupName(v), "*"))
		if err != nil {
			return err
		}
		for _, e := range entries {
			record, ok := memberrecord.Parse(e)
			s.inGroup[e.Key] = ok && !record.Gone
		}
	}
	return nil
}

// viewOf parses a view. It returns an empty view if natsfabric did not write the record.
func viewOf(e kv.Entry) *roster.View {
	v, err := roster.ParseView(e)
	if err != nil {
		return &roster.View{Key: e.Key}
	}
	return v
}
