package balance

import (
	"errors"
	"fmt"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/names"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrClosed: the member has left the group, or is leaving.
	ErrClosed = errors.New("balance: group closed")
	// ErrConfig: a field of a Config, or an argument, is not usable. See
	// [ConfigError].
	ErrConfig = errors.New("balance: bad configuration")
	// ErrJoined: the node is already a member of the group.
	ErrJoined = errors.New("balance: the node is already in the group")
	// ErrMismatch: the member and the group divide the work in different ways. They differ in
	// Layout, Mode, PerZone, or in whether there are Partitions, or the group has FixedPartitions. The
	// error's text names the settings.
	ErrMismatch = errors.New("balance: the group divides its work in another way")
	// ErrNotHeld: the member does not have the index, or no longer has it.
	ErrNotHeld = errors.New("balance: index not held")
	// ErrNoOwner: no member accepted a request for a key, so it was not handled.
	ErrNoOwner = errors.New("balance: no owner accepted the request")
	// ErrNoMember: the group has no member with that PID.
	ErrNoMember = errors.New("balance: no such member of the group")
	// ErrNoGroup: the fabric has no group with that name.
	ErrNoGroup = errors.New("balance: no such group")
	// ErrInUse: the group cannot be deleted, because it has members. See [InUseError].
	ErrInUse = errors.New("balance: the group is in use")
	// ErrNotStrict: the group is not in a strict mode, so the call cannot give its guarantee.
	ErrNotStrict = errors.New("balance: the group is not in a strict mode")
	// ErrInCallback: Leave or Drain was called from OnChange, OnRevoke or OnAssign. It did nothing, because
	// it would wait for its own caller. Call it in another goroutine.
	ErrInCallback = errors.New("balance: Leave or Drain called from inside a callback")
)

// A NameError says which group name was refused and why. Its fields are
//
//	Field  string // what the name was for
//	Name   string // the name as given
//	Reason string
type NameError = names.Error

// A ConfigError says which field of a Config, or which argument, cannot be used,
// and why. It wraps [ErrConfig].
type ConfigError struct {
	Field  string // "Workers", "Settle", or an argument: "first" and "total" of Static, "key" of a Task
	Reason string
}

func (e *ConfigError) Error() string { return "balance: " + e.Field + ": " + e.Reason }
func (e *ConfigError) Unwrap() error { return ErrConfig }

// An InUseError says which members keep a group from being deleted. It wraps [ErrInUse].
type InUseError struct {
	Group   string
	Members []fabric.PID // sorted
}

func (e *InUseError) Error() string {
	const maxNames = 10
	var names []string
	for _, pid := range e.Members[:min(len(e.Members), maxNames)] {
		names = append(names, string(pid))
	}
	list := strings.Join(names, ", ")
	if more := len(e.Members) - maxNames; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Sprintf("balance: group %s is in use by %s; stop its members first", e.Group, list)
}

func (e *InUseError) Unwrap() error { return ErrInUse }
