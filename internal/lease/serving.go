package lease

import "encoding/json"

// ReportServing notes that this process subscribes to a service. Until then, its session says that
// it has none, so that callers need not avoid its subscriptions if it fails. That is never said
// again, because the server may keep a subscription that the process has ended.
func (s *Session) ReportServing() {
	if !s.served.Swap(true) {
		s.RenewNow()
	}
}

// NoServicesIn reports whether the field More of a session or of a member in a view says that the
// process has never served a service. Release 0.6.0 and earlier never say so.
func NoServicesIn(more json.RawMessage) bool {
	var fields moreFields
	return json.Unmarshal(more, &fields) == nil && fields.NoServices
}
