package lease

import (
	"strings"

	"github.com/natsfabric/natsfabric/internal/token"
)

// Keys of the bucket.
const (
	prefixClaim       = "c."
	prefixPID         = prefixClaim + "p."
	prefixSession     = "s."
	prefixGroupMember = "g."
	prefixFence       = "o."
	prefixValue       = "d."
	prefixReserved    = "n."
	// Sessions and PIDs match every session and every PID's claim.
	Sessions = prefixSession + "*"
	PIDs     = prefixPID + "*"
	// Elections match every election's claim, and Groups those of the coordinators of all balance groups.
	Elections      = prefixElection + "*"
	Groups         = prefixRoster + prefixGroupMember + "*"
	prefixElection = "c.e."
	prefixRoster   = "c.r."
)

// KeyPID and KeySession return the keys of a PID's claim and session. KeyElection and KeyRoster return the
// keys of claims. KeyView returns the key of a roster's view, and KeyGroupMember the key of a PID's member
// record in a balance group. All of them accept a wildcard in place of a name.
func KeyPID(pid string) string       { return prefixPID + token.WritePID(pid) }
func KeySession(pid string) string   { return prefixSession + token.WritePID(pid) }
func KeyElection(name string) string { return prefixElection + name }
func KeyRoster(name string) string   { return prefixRoster + name }
func KeyView(name string) string     { return "v." + name }
func KeyGroupMember(group, pid string) string {
	return prefixGroupMember + group + "." + token.WritePID(pid)
}

// PIDOf returns the PID at the end of key. key is that of a session or of a PID's claim.
func PIDOf(key string) string { return token.ShowPID(key[strings.LastIndexByte(key, '.')+1:]) }

// KeyFence returns the key of the fencing record for one index of a balance group. KeyValue returns the key
// of a value that the group's members store under a name; such a value holds the user's own bytes.
func KeyFence(group, index string) string { return prefixFence + group + "." + index }
func KeyValue(group, name string) string  { return prefixValue + group + "." + name }

// KeyUncounted returns the key of the record of those deliveries of durable messages that do not count as
// attempts.
func KeyUncounted(pid string) string { return prefixReserved + token.WritePID(pid) + ".mail" }

// KeyLater returns a pattern for the keys that are reserved for a process, or for [Everybody]. Printed
// permissions already allow writing them, so new features can use them without new permissions, as
// KeyUncounted does.
func KeyLater(owner string) string { return prefixReserved + token.WritePID(owner) + ".>" }

// Everybody is the owner of the keys that every candidate may write. It is not a legal PID.
const Everybody = "_"

// Names of rosters.
const RosterMembers = "members"

// RosterGroup returns the name of a balance group's roster.
func RosterGroup(group string) string { return prefixGroupMember + group }

// The keys of package lock. Every candidate may write them, and the history does not record them.
const (
	// Locks matches the record of every lock.
	Locks = prefixLock + "*"
	// KeyLockSweep exists for a while after a process has started to remove crashed processes from all locks.
	KeyLockSweep = prefixReserved + Everybody + ".lock-sweep"
	prefixLock   = prefixReserved + Everybody + ".lock."
)

// KeyLock returns the key of the lock whose name has this hash.
func KeyLock(hash string) string { return prefixLock + hash }
