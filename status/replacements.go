package status

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A pod that is killed comes back under a new PID, so waiting for the old PID to rejoin would keep its warning for an hour.
// A failed member therefore counts as replaced when its work has been taken over, and a member that
// does the same work has joined since it was last known to be alive. Each new member replaces only
// one failed member.

// detectionDelay is about how long it takes to confirm a failure that a new member has noticed.
const detectionDelay = 2 * time.Second

// A lifetime is what the search for replacements needs to know about a member that has departed.
type lifetime struct {
	joined  time.Time     // on its own clock; zero if unknown
	renewed time.Time     // its last renewal, on the server's clock; zero if unknown
	lease   time.Duration // 0 if unknown
	noticed time.Time     // when its failure was detected, if that was before its lease expired
	endRev  uint64        // the revision at which its end was recorded; 0 if it has not been
	groups  string        // see snapshot.groupsByInc
	work    string        // see lease.SessionRecord.Work; empty if unknown
}

// groupsByInc returns the names of the balance groups that each incarnation is or recently was in, joined by spaces.
func (s *snapshot) groupsByInc() map[uint64]string {
	names := map[uint64][]string{}
	for _, v := range s.groups {
		name := groupName(v)
		for _, m := range v.Members {
			names[m.Inc] = append(names[m.Inc], name)
		}
		for _, d := range v.Gone {
			// A member that left a group in good order no longer belongs to it.
			if d.Failed || !s.listed(&roster.Member{PID: d.PID, Inc: d.Inc}) {
				names[d.Inc] = append(names[d.Inc], name)
			}
		}
	}
	groups := make(map[uint64]string, len(names))
	for inc, list := range names {
		slices.Sort(list)
		groups[inc] = strings.Join(slices.Compact(list), " ")
	}
	return groups
}

// lastAlive returns the time after which a new member can be d's replacement. That is normally d's last renewal. If d failed
// before its first renewal, the members that started together with it would pass that test, so the time of the failure counts.
func (d *Departure) lastAlive() time.Time {
	if !d.life.joined.IsZero() && d.life.renewed.Sub(d.life.joined) > timeTolerance/4 {
		return d.life.renewed
	}
	return cmp.Or(d.life.noticed, d.Time).Add(-detectionDelay)
}

// A successor is a member that may have replaced another. It may have departed itself since, as in a crash loop.
type successor struct {
	pid    fabric.PID
	inc    uint64
	joined time.Time
	groups string
	work   string // empty if unknown
}

// mayBeReplaced reports whether d is a failure that is recent enough to look for its replacement.
func (f *Fabric) mayBeReplaced(d *Departure) bool {
	return d.Failed && f.Time.Sub(d.Time) < failureWarningTTL
}

// addSuccessorsWork reads what the members do that may have replaced a failed member. Without a
// recent failure, it makes no request.
func (r *reader) addSuccessorsWork(ctx context.Context, f *Fabric) error {
	var keys []string
	for _, m := range f.Members {
		s := f.successorOf(m)
		mayReplace := func(d Departure) bool {
			return f.mayBeReplaced(&d) && d.life.work != "" && s.groups == d.life.groups && f.joinedAfter(s, &d)
		}
		if slices.ContainsFunc(f.Gone, mayReplace) {
			keys = append(keys, bucketkey.Session(string(m.PID)))
		}
	}
	if len(keys) == 0 {
		return nil
	}

	sessions, err := r.bucket.Bulk().Get(ctx, keys, bucketkey.AllSessions)
	f.workByInc = map[uint64]string{}
	for _, e := range sessions {
		if session, err := lease.ParseSession(e); err == nil {
			f.workByInc[session.Inc] = session.Work
		}
	}
	return err
}

func (f *Fabric) successorOf(m Member) successor {
	return successor{pid: m.PID, inc: m.Incarnation, joined: m.Since, groups: f.groupsByInc[m.Incarnation], work: f.workByInc[m.Incarnation]}
}

// markReplaced sets ReplacedBy in f.Gone.
func (f *Fabric) markReplaced() {
	if !slices.ContainsFunc(f.Gone, func(d Departure) bool { return d.Failed }) {
		return
	}
	var free []successor
	for _, m := range f.Members {
		free = append(free, f.successorOf(m))
	}
	for _, d := range f.Gone {
		if !d.Removed {
			free = append(free, successor{pid: d.PID, inc: d.Incarnation, joined: d.life.joined, groups: d.life.groups, work: d.life.work})
		}
	}
	free = slices.DeleteFunc(free, func(s successor) bool { return isSlotCommand(s.pid) })
	// Gone is sorted newest first. The newest failure has the fewest possible successors, so it chooses first.
	for i := range f.Gone {
		d := &f.Gone[i]
		if !f.mayBeReplaced(d) || !f.workTakenOver(d) {
			continue
		}
		at := slices.IndexFunc(free, func(s successor) bool {
			return f.doesSameWork(s, d) && f.joinedAfter(s, d) && f.sharesTakenOver(s, d)
		})
		if at >= 0 {
			d.ReplacedBy = free[at].pid
			free = slices.Delete(free, at, at+1)
		}
	}
}

// doesSameWork reports whether s is known to do what d did.
func (f *Fabric) doesSameWork(s successor, d *Departure) bool {
	switch {
	case s.groups != d.life.groups:
		return false
	case s.work != "" && d.life.work != "":
		return s.work == d.life.work
	case f.isFromBackup(d): // a backup has no sessions, and after a restore every program starts again
		return true
	}
	// The work is unknown before a process's first renewal, and once its session has expired. Only
	// a common group is evidence then.
	return s.groups != ""
}

// isFromBackup reports whether a restore has copied d into the bucket, and d has not run since.
func (f *Fabric) isFromBackup(d *Departure) bool {
	return d.Incarnation < f.origin.firstRev && d.life.renewed.IsZero()
}

// joinedAfter reports whether s has joined since d was last known to be alive.
func (f *Fabric) joinedAfter(s successor, d *Departure) bool {
	if s.inc <= d.Incarnation {
		return false
	}

	// A member of a backup has never renewed its lease in this bucket. Its failure is dated when
	// the first new members record it, but it was gone before any of them joined. One that returns
	// under its PID only takes its own place.
	if f.isFromBackup(d) {
		return s.inc >= f.origin.firstRev && !f.origin.earlierPIDs[s.pid]
	}
	return s.joined.After(d.lastAlive()) || d.life.endRev > 0 && s.inc > d.life.endRev
}

// A bucketOrigin tells the members that a restore or a move has copied into the bucket from those
// that have joined since. It is zero in a past snapshot.
type bucketOrigin struct {
	firstRev    uint64              // copied incarnations are below it
	earlierPIDs map[fabric.PID]bool // the PIDs of those among them that have departed
}

func (s *snapshot) bucketOrigin() bucketOrigin {
	if s.bucketInfo == nil {
		return bucketOrigin{}
	}
	origin := bucketOrigin{firstRev: s.bucketInfo.Config.FirstSeq, earlierPIDs: map[fabric.PID]bool{}}
	for _, d := range s.members.Gone {
		if d.Inc < origin.firstRev {
			origin.earlierPIDs[fabric.PID(d.PID)] = true
		}
	}
	return origin
}

// workTakenOver reports whether d's process is gone, and nothing is waiting for it or was left undone.
func (f *Fabric) workTakenOver(d *Departure) bool {
	if d.Connected || d.trouble != kv.NoTrouble || d.Mail > 0 || isSlotCommand(d.PID) {
		return false
	}
	return !slices.ContainsFunc(f.Elections, func(e Election) bool { return e.Lost == d.PID && !e.Job && !e.Seat })
}

// sharesTakenOver reports whether none of d's groups still lacks a holder because of d. Once s has
// joined, a later failure or a planned move explains a group's unassigned indices instead.
func (f *Fabric) sharesTakenOver(s successor, d *Departure) bool {
	for _, g := range f.Groups {
		if g.Held >= g.Total || g.moving || !d.wasIn(g.Name) {
			continue
		}
		failedLater := func(other Departure) bool {
			return other.Failed && other.wasIn(g.Name) && other.Time.After(d.Time) && other.Time.After(s.joined)
		}
		if !slices.ContainsFunc(f.Gone, failedLater) {
			return false
		}
	}
	return true
}

// wasIn reports whether d was a member of a balance group.
func (d *Departure) wasIn(group string) bool {
	return slices.Contains(strings.Fields(d.life.groups), group)
}

// isSlotCommand reports whether pid belongs to one run of lead --at-most.
func isSlotCommand(pid fabric.PID) bool {
	_, ok := electionrecord.ParseLimitCallerPID(string(pid))
	return ok
}
