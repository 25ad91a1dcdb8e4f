package consumerecord

import "time"

// An Audit says up to which sequence the partition numbers of the stream with this creation time have been checked. The
// count is stored together with that position, so that it includes each message once, whichever member finds it.
type Audit struct {
	Created     time.Time `json:"created"`
	Seq         uint64    `json:"seq"`
	Invalid     uint64    `json:"invalid,omitempty"`      // messages without a valid partition number since the group began
	LastInvalid uint64    `json:"last_invalid,omitempty"` // the sequence of the latest one
	Wrong       uint64    `json:"wrong,omitempty"`        // those of them whose number is in range, so that they are handled
}

// A Dismissal records which warnings of a consumer group an operator has dismissed. It repeats values of other records
// instead of storing its own time, so that no clocks are compared.
type Dismissal struct {
	Invalid  uint64               `json:"invalid,omitempty"`  // Audit.Invalid
	LostAt   map[string]time.Time `json:"lost_at,omitempty"`  // Report.LostAt, by PID
	Wrong    uint64               `json:"wrong,omitempty"`    // Audit.Wrong
	Unlisted map[int]uint64       `json:"unlisted,omitempty"` // by partition, up to which sequence its list of skipped messages is incomplete
	ResetID  string               `json:"reset,omitempty"`    // of an incomplete Reset
}

// IncludesLoss reports whether the loss that a member reported at the given time is dismissed.
func (d Dismissal) IncludesLoss(pid string, at time.Time) bool { return d.LostAt[pid].Equal(at) }

// Includes reports whether d dismisses everything that other does.
func (d Dismissal) Includes(other Dismissal) bool {
	for pid, at := range other.LostAt {
		if !d.IncludesLoss(pid, at) {
			return false
		}
	}
	for part, seq := range other.Unlisted {
		if d.Unlisted[part] < seq {
			return false
		}
	}
	return d.Invalid >= other.Invalid && (other.ResetID == "" || other.ResetID == d.ResetID)
}

// ParseAudit decodes a stored audit. It returns the zero value for a missing or invalid one.
func ParseAudit(data []byte) Audit { return parseOrZero[Audit](data) }

// ParseDismissal decodes a stored dismissal. A missing or invalid one dismisses nothing.
func ParseDismissal(data []byte) Dismissal { return parseOrZero[Dismissal](data) }
