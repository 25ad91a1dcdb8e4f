package broadcast

// A Member is the process of another member.
type Member struct {
	PID string
	// Nonce identifies the process. It is empty for a member without this library, which confirms
	// no broadcasts, and for a member that the view had lost before this node joined.
	Nonce string
	Inc   uint64
}

// Is reports whether listed, which a view has under the PID of m, is the process m. A process keeps
// its nonce when it loses its lease and rejoins. Only without a nonce does the incarnation decide.
func (m Member) Is(listed Member) bool {
	if m.Nonce != "" {
		return m.Nonce == listed.Nonce
	}
	return m.Inc == listed.Inc
}
