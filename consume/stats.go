package consume

// Stats are counters of one member since it joined.
type Stats struct {
	Handled  uint64 // messages that are done: the handler returned nil, or they were skipped
	Failures uint64 // errors that handlers returned
	Skipped  uint64 // messages that were skipped
	// Lost counts sequences that were missing from the stream when this member reached them. The stream's
	// limits or an operator had deleted them, or newer messages had replaced them. Messages that were
	// deleted before the group started do not count. In a mirror with a filter, gaps are normal and do not
	// count either.
	Lost uint64
}

// Stats returns the counters.
func (c *Consumer) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.stats
	s.Lost = c.sched.lostMessages
	return s
}
