package registry

import "sync"

// HeldTokens knows the fencing tokens that a node holds, for code that gets only the number. The
// zero value is ready to use, and safe for concurrent use.
//
// The token of a term or a lock is exclusive: while it is valid, its holder has no successor. The
// partitions or indices of one move can share a token, so a member may hold a token and yet have
// lost a partition for which it has used that token.
type HeldTokens struct {
	exclusive sync.Map // by token: a func() bool that reports whether it is valid
	shared    sync.Map // the keys are the addresses of the functions of AddShared
}

// AddExclusive adds the token of a term or a lock, until remove is called. isValid must read the
// clock, so that it is false at once after a pause of the process.
func (h *HeldTokens) AddExclusive(token uint64, isValid func() bool) (remove func()) {
	h.exclusive.Store(token, isValid)
	return func() { h.exclusive.Delete(token) }
}

// HasExclusive reports whether token is that of a term or a lock that is held at this moment.
func (h *HeldTokens) HasExclusive(token uint64) bool {
	isValid, ok := h.exclusive.Load(token)
	return ok && isValid.(func() bool)()
}

// AddShared adds the tokens of a member of a group, until remove is called.
func (h *HeldTokens) AddShared(has func(token uint64) bool) (remove func()) {
	h.shared.Store(&has, nil)
	return func() { h.shared.Delete(&has) }
}

// HasShared reports whether token is that of a partition or an index of this node.
func (h *HeldTokens) HasShared(token uint64) bool {
	for has := range h.shared.Range {
		if (*has.(*func(uint64) bool))(token) {
			return true
		}
	}
	return false
}
