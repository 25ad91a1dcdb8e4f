package roster

// Absent returns the incarnations, by PID, that evidence of a crash has removed from the view. Each
// may only be reconnecting, and then returns with its state. A view does not say whether its lease
// has expired since.
func (v *View) Absent() map[string]uint64 {
	absent := map[string]uint64{}
	for _, d := range v.Gone { // oldest first, so the last departure of a PID decides
		if d.By == 0 {
			delete(absent, d.PID)
		} else if _, listed := v.Find(d.PID); !listed {
			absent[d.PID] = d.Inc
		}
	}
	return absent
}
