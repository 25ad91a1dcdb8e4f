package lease

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Forget deletes the elections or balance groups that have been unused for at least age, with all data
// stored under their names. pattern is [bucketkey.AllElections] or [bucketkey.AllGroupClaims]. It returns the deleted names; after an
// error, those that may be partly deleted. With dry, it changes nothing.
//
// The session first acquires each claim like any candidate, so nobody else uses the name during the
// deletion. A name that was used since Forget began is kept. The claim's record, marked as deleted, and
// the delete markers of the data have no TTL, because a crash of the server would bring back what they have
// replaced: see [kv.Write].
//
// If the last holder of a claim has crashed, the record does not show how long it worked. Forget then only
// releases the claim, and the name counts as used at that moment.
func (s *Session) Forget(ctx context.Context, pattern string, age time.Duration, dry bool) (names []string, err error) {
	return s.ForgetExcept(ctx, pattern, age, dry, func(context.Context, string, ClaimRecord) (bool, error) { return false, nil })
}

// ForgetExcept is like [Session.Forget], but keeps the names for which keep returns true. keep is called
// concurrently, and only for names that are old enough.
func (s *Session) ForgetExcept(ctx context.Context, pattern string, age time.Duration, dry bool,
	keep func(ctx context.Context, name string, claim ClaimRecord) (bool, error),
) (names []string, err error) {
	now, err := s.b.Clock(ctx)
	if err != nil {
		return nil, err
	}
	old, err := s.b.Bulk().List(ctx, pattern) // only picks the names: forgetName checks each under its claim
	if err != nil {
		return nil, err
	}
	old = slices.DeleteFunc(old, func(e kv.Entry) bool { return now.Sub(e.Stored) < age })
	gone := make([]bool, len(old))
	err = kv.Each(ctx, len(old), func(ctx context.Context, i int) error {
		claim, err := ParseClaim(old[i])
		if err != nil {
			return nil // doctor reports it
		}
		if claim.Deleted && strings.Contains(pattern, "*") {
			return nil
		}
		if kept, err := keep(ctx, nameOf(old[i].Key), claim); kept || err != nil {
			return err
		}
		gone[i], err = s.forgetName(ctx, old[i], claim, dry)
		return err
	})
	for i, e := range old {
		if gone[i] {
			names = append(names, nameOf(e.Key))
		}
	}
	slices.Sort(names)
	return names, err
}

// nameOf returns the name of the election or group whose claim has the key.
func nameOf(key string) string { return key[strings.LastIndexByte(key, '.')+1:] }

// forgetName deletes one name and reports whether it did. After an error, it reports whether it may have
// deleted a part. e is the record of the name's claim, and r is its content.
func (s *Session) forgetName(ctx context.Context, e kv.Entry, r ClaimRecord, dry bool) (gone bool, err error) {
	if dry {
		_, unused, err := s.groupIsUnused(ctx, e.Key, dry)
		return unused && !r.Held(), err
	}
	if r.Held() {
		s.EndLapsed(ctx, e.Key)
	}
	g, err := s.Claim(e.Key).AcquireFree(ctx, 0)
	if errors.Is(err, ErrTaken) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer func() { _ = g.Release(ctx) }() // does nothing after releaseAs
	if r.Held() || g.Term != r.Term+1 {
		return false, nil
	}
	over, unused, err := s.groupIsUnused(ctx, e.Key, dry)
	if err != nil || !unused {
		return false, err
	}
	for _, pattern := range dataPatterns(e.Key) {
		kept, err := s.b.List(ctx, pattern)
		if err != nil {
			return gone, err
		}
		for _, e := range kept {
			gone = true
			if err := g.write(ctx, e.Key, nil); err != nil {
				return gone, err
			}
		}
	}
	for _, w := range over { // each by its own compare-and-set, because a process may join the group at any time
		if _, err := s.b.Put(ctx, kv.Write{Key: w.Key, GuardRev: w.Rev, Absent: true, TTL: time.Second}); err != nil {
			s.cfg.Logger.Debug("cannot delete an old member record", "key", w.Key, "err", err)
		}
	}
	return true, g.releaseAs(ctx, "", true)
}

// dataPatterns returns patterns for the keys that are written only under the claim key: by its holder, or
// by the members that it coordinates.
func dataPatterns(key string) []string {
	name := nameOf(key)
	if bucketkey.IsElection(key) {
		return []string{bucketkey.ElectionValue(name, "*")}
	}
	return []string{bucketkey.GroupValue(name, "*"), bucketkey.Fence(name, "*"), bucketkey.View(bucketkey.GroupRoster(name))}
}

// ProveGroupUnused reports whether all members of a balance group have left or ended. It challenges
// those that are not [Alive], which takes their lease unless they renew it.
func (s *Session) ProveGroupUnused(ctx context.Context, group string) (bool, error) {
	const dry = false
	_, unused, err := s.groupIsUnused(ctx, bucketkey.RosterClaim(bucketkey.GroupRoster(group)), dry)
	return unused, err
}

// groupIsUnused reports whether the group whose coordinator has the claim key has no member that may be
// alive. A group can have members but no coordinator, if none of them may coordinate. For an election, the
// result is true.
//
// With dry, a process counts as ended if it is not [Alive]; otherwise groupIsUnused waits for its lease.
// over has the member records of ended processes. The record of a live process that has left the group must
// stay, because nothing else tells that to a process that still has the last view.
func (s *Session) groupIsUnused(ctx context.Context, key string, dry bool) (over []kv.Entry, yes bool, err error) {
	if bucketkey.IsElection(key) {
		return nil, true, nil
	}
	members, err := s.b.List(ctx, bucketkey.GroupMember(nameOf(key), "*"))
	if err != nil {
		return nil, false, err
	}
	var unknown []memberrecord.Record // of processes whose end is not recorded
	for _, e := range members {
		w, ok := memberrecord.Parse(e)
		if !ok {
			return nil, false, nil // the fabric did not write it
		}
		pid, err := s.b.Get(ctx, bucketkey.PIDClaim(w.PID))
		switch {
		case err == nil && isOver(pid, w.Inc):
		case err == nil && isPID(pid) && w.Gone:
			continue
		case err != nil:
			return nil, false, err
		default:
			if _, alive, err := AliveAs(ctx, s.b, w.PID); err != nil || alive {
				return nil, false, err
			}
			if !dry {
				unknown = append(unknown, w)
			}
		}
		over = append(over, e)
	}
	err = kv.Each(ctx, len(unknown), func(ctx context.Context, i int) error { // takes the longest lease
		return s.awaitExpiryUnlessRenewed(ctx, unknown[i].PID, unknown[i].Inc)
	})
	if errors.Is(err, ErrTaken) {
		return nil, false, nil
	}
	return over, err == nil, err
}
