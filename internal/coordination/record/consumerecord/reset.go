package consumerecord

// A Reset describes the last time that an operator moved a group to another position. Only monitoring reads it: the reset
// takes effect through the cursors, which every release understands.
type Reset struct {
	ID  string `json:"id"`
	Seq uint64 `json:"seq"` // the group continues after this sequence
	PID string `json:"pid"`
	// Incomplete is set until all cursors are written.
	Incomplete bool `json:"incomplete,omitempty"`
}

// ParseReset decodes a stored reset. It returns the zero value for a missing or invalid one.
func ParseReset(data []byte) Reset { return parseOrZero[Reset](data) }
