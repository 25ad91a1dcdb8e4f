package lease

import "encoding/json"

// ReportAbandonedConn counts a connection that this process has replaced, and whose subscriptions
// the server may still have. The next renewal stores the count, and the view then shows it.
func (s *Session) ReportAbandonedConn() { s.abandoned.Add(1) }

// AbandonedConnsIn returns that count from the field More of a session or of a member in a view.
func AbandonedConnsIn(more json.RawMessage) uint64 {
	var fields moreFields
	if len(more) == 0 || json.Unmarshal(more, &fields) != nil {
		return 0
	}
	return fields.AbandonedConns
}
