package bucketkey

import (
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/internal/names"
)

// IsClaim reports whether key is that of a claim: to a PID, to an election or to coordinate a roster.
func IsClaim(key string) bool { return strings.HasPrefix(key, prefixClaim) }

// IsPIDClaim reports whether [PIDClaim] has built key.
func IsPIDClaim(key string) bool { return strings.HasPrefix(key, prefixPIDClaim) }

// IsElection reports whether [Election] has built key.
func IsElection(key string) bool { return strings.HasPrefix(key, prefixElection) }

// IsRosterClaim reports whether [RosterClaim] has built key.
func IsRosterClaim(key string) bool { return strings.HasPrefix(key, prefixRosterClaim) }

// IsSession reports whether [Session] has built key.
func IsSession(key string) bool { return strings.HasPrefix(key, prefixSession) }

// IsView reports whether [View] has built key.
func IsView(key string) bool { return strings.HasPrefix(key, prefixView) }

// IsGroupView reports whether key is that of a balance group's view.
func IsGroupView(key string) bool { return strings.HasPrefix(key, prefixView+prefixGroupRoster) }

// IsMembership reports whether the fabric's leases or its list of members depend on key.
func IsMembership(key string) bool {
	return IsSession(key) || IsPIDClaim(key) || key == Open ||
		key == prefixView+MembersRoster || key == prefixRosterClaim+MembersRoster
}

// IsGroupMember reports whether key is a [GroupMember] key.
func IsGroupMember(key string) bool { return strings.HasPrefix(key, prefixGroupMember) }

// IsFence reports whether key is a [Fence] key.
func IsFence(key string) bool { return strings.HasPrefix(key, prefixFence) }

// IsElectionValue reports whether key is an [ElectionValue] key.
func IsElectionValue(key string) bool { return strings.HasPrefix(key, prefixElectionValue) }

// IsGroupValue reports whether [GroupValue] has built key.
func IsGroupValue(key string) bool { return strings.HasPrefix(key, prefixGroupValue) }

// IsLapse reports whether [Lapse] has built key.
func IsLapse(key string) bool {
	return strings.HasPrefix(key, prefixReserved) && strings.HasSuffix(key, suffixLapse)
}

// IsPage reports whether key is that of a page, or a [Trial] key.
func IsPage(key string) bool { return strings.HasPrefix(key, prefixPage) }

// PIDOf returns the PID in the key of a session, a PID's claim, a group member or an eviction.
func PIDOf(key string) string { return names.ShowPID(key[strings.LastIndexByte(key, '.')+1:]) }

// ElectionOf returns the name of the election in the key of its claim, or of one of its values.
func ElectionOf(key string) (election string, ok bool) {
	if rest, isValue := strings.CutPrefix(key, prefixElectionValue); isValue {
		election, _, ok = strings.Cut(rest, ".")
		return election, ok
	}
	return strings.CutPrefix(key, prefixElection)
}

// GroupOfRoster returns the balance group that has this roster. ok is false for [MembersRoster].
func GroupOfRoster(roster string) (group string, ok bool) {
	return strings.CutPrefix(roster, prefixGroupRoster)
}

// GroupOf returns the balance group in the key of its view, or of the claim to coordinate it.
func GroupOf(key string) (group string, ok bool) {
	if group, ok = strings.CutPrefix(key, prefixView+prefixGroupRoster); ok {
		return group, true
	}
	return strings.CutPrefix(key, prefixRosterClaim+prefixGroupRoster)
}

// SplitGroupValue returns the arguments from which [GroupValue] has built key.
func SplitGroupValue(key string) (group, name string, ok bool) {
	rest, ok := strings.CutPrefix(key, prefixGroupValue)
	if !ok {
		return "", "", false
	}
	return strings.Cut(rest, ".")
}

// LockHashOf returns the hash in the key of a lock.
func LockHashOf(key string) (hash string, ok bool) { return strings.CutPrefix(key, prefixLock) }

// SplitPage returns the set and the number of the page with this key. ok is false for a [Trial] key. A number
// that cannot be parsed is 0.
func SplitPage(key string) (set PageSet, page int, ok bool) {
	rest, ok := strings.CutPrefix(key, prefixPage)
	parts := strings.SplitN(rest, ".", 4) // the writer, the ID, the page's number and the head
	if !ok || len(parts) < 4 {
		return PageSet{}, 0, false
	}
	page, _ = strconv.Atoi(parts[2])
	return PageSet{Writer: parts[0], ID: parts[1], Head: parts[3]}, page, true
}
