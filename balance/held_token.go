package balance

// holdsToken reports whether token is that of an index for which the member may still write.
func (r *reconciler) holdsToken(token uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for index, g := range r.grants {
		if g.token == token && r.writable.Has(index) {
			return true
		}
	}
	return false
}
