package balance

// A Pin is a share, and the partitions, frozen for one unit of work. The whole unit uses the
// same indices and the same total, whatever happens meanwhile. At its end, [Pin.Valid] tells
// whether they still were the member's own.
type Pin struct {
	Share      Share
	Partitions *Partitions

	g             *Group
	moves, losses uint64
}

// Pin returns the current share and partitions, for one unit of work.
func (g *Group) Pin() *Pin {
	st := g.state.Load()
	p := &Pin{Share: g.leaseCheckedShare(st), Partitions: st.parts, g: g, moves: st.moves, losses: st.losses}
	if p.Partitions == nil {
		p.Partitions = &Partitions{}
	}
	return p
}

// Valid reports whether the member has had the pin's share all the time: the same indices of
// the same total, and the same partitions. A newer view that says the same does not matter.
// If this process has seen a view that said something else, Valid returns false, even if the
// share is the same again by now. Valid says nothing about the moment after the call. In the
// mode [Default] it also says nothing about what other members believe.
func (p *Pin) Valid() bool {
	st := p.g.state.Load()
	return p.Share.First >= 0 && st.moves == p.moves && st.losses == p.losses && p.g.leaseCheckedShare(st).sameWork(p.Share)
}
