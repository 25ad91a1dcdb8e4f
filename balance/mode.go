package balance

// A Layout says how the indices are arranged.
type Layout int

const (
	// Contiguous gives each member one range of indices, in the order of the PIDs. It is the
	// default, as in libcluster. When a member comes or goes, the indices of all
	// members after it move.
	Contiguous Layout = iota
	// Sticky moves as few indices as possible. A join moves none. A leave moves only the indices
	// at or above the new total, whose holders get the free ones below it. A member's indices
	// are a set, not a range: read them with [Share.Indices] and [Share.Has].
	Sticky
)

// A Mode says what is guaranteed while the indices move.
type Mode int

const (
	// Default: each member follows a new view as soon as it sees it. For moments two members may
	// act on the same index.
	Default Mode = iota
	// StrictIndex: an index, or partition, is never held by two members at once. Before another
	// member gets it, its holder has stopped (OnRevoke, OnChange) and said so, or the holder's
	// lease has run out. Members whose indices stay continue without a pause. Total may differ
	// between members for moments.
	StrictIndex
	// StrictEpoch: in addition, no two members act on different totals or views. For each change
	// all members give up everything, and continue when all of them have done so. So a change
	// costs everyone the time of the slowest member, or a lease if a member has died.
	StrictEpoch
)
