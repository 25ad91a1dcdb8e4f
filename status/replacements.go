package status

import (
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// A pod that is killed comes back under a new PID, so waiting for the old PID to rejoin would keep its warning for an hour.
// A failed member therefore counts as replaced when its work has been taken over, and another member has joined the same
// groups since it was last known to be alive. Each new member replaces only one failed member.

// detectionDelay is about how long it takes to confirm a failure that a new member has noticed.
const detectionDelay = 2 * time.Second

// A lifetime is what the search for replacements needs to know about a member that has departed.
type lifetime struct {
	joined  time.Time // on its own clock; zero if unknown
	renewed time.Time // its last renewal, on the server's clock; zero if unknown
	endRev  uint64    // the revision at which its end was recorded; 0 if it has not been
	groups  string    // see snapshot.groupsByInc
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
	return d.Time.Add(-detectionDelay)
}

// A successor is a member that may have replaced another. It may have departed itself since, as in a crash loop.
type successor struct {
	pid    fabric.PID
	inc    uint64
	joined time.Time
	groups string
}

// markReplaced sets ReplacedBy in f.Gone.
func (f *Fabric) markReplaced() {
	if !slices.ContainsFunc(f.Gone, func(d Departure) bool { return d.Failed }) {
		return
	}
	var free []successor
	for _, m := range f.Members {
		free = append(free, successor{m.PID, m.Incarnation, m.Since, f.groupsByInc[m.Incarnation]})
	}
	for _, d := range f.Gone {
		free = append(free, successor{d.PID, d.Incarnation, d.life.joined, d.life.groups})
	}
	free = slices.DeleteFunc(free, func(s successor) bool { return isSlotCommand(s.pid) })
	// Gone is sorted newest first. The newest failure has the fewest possible successors, so it chooses first.
	for i := range f.Gone {
		d := &f.Gone[i]
		if !d.Failed || !f.workTakenOver(d) {
			continue
		}
		at := slices.IndexFunc(free, func(s successor) bool { return f.canReplace(s, d) })
		if at >= 0 {
			d.ReplacedBy = free[at].pid
			free = slices.Delete(free, at, at+1)
		}
	}
}

// canReplace reports whether s has joined the groups of d since d was last known to be alive.
func (f *Fabric) canReplace(s successor, d *Departure) bool {
	if s.inc <= d.Incarnation || s.groups != d.life.groups {
		return false
	}

	// A member of a backup has never renewed its lease in this bucket. Its failure is dated when
	// the first new members record it, but it was gone before any of them joined. One that returns
	// under its PID only takes its own place.
	if d.Incarnation < f.origin.firstRev && d.life.renewed.IsZero() {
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
	groups := strings.Fields(d.life.groups)
	return !slices.ContainsFunc(f.Elections, func(e Election) bool { return e.Lost == d.PID && !e.Job && !e.Seat }) &&
		!slices.ContainsFunc(f.Groups, func(g Group) bool { return g.Held < g.Total && slices.Contains(groups, g.Name) })
}

// isSlotCommand reports whether pid belongs to one run of lead --at-most.
func isSlotCommand(pid fabric.PID) bool {
	_, ok := electionrecord.ParseLimitCallerPID(string(pid))
	return ok
}
