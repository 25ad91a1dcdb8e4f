package wire

import (
	"strings"

	"github.com/nats-io/nats.go"
)

const (
	// HeaderGroupKey marks a request to the owner of a key in a balance group. Its value is the
	// group, a slash, and the URL-escaped key.
	HeaderGroupKey = "Balance-Key"
	// HeaderGroupOwner is the PID that such a request was sent to. It tells the request apart from
	// one in which a handler has merely forwarded the header.
	HeaderGroupOwner = "Balance-Owner"
	// HeaderGroupFinishing marks a request from a handler for which a handover is waiting.
	HeaderGroupFinishing = "Balance-Finishing"
	// CodeNotOwner is the error code with which a node refuses such a request without handling it.
	CodeNotOwner = "BalanceNotOwner"
)

// GroupOf returns the group if a request with this header goes to the PID to as the owner of a key.
// A request that names another owner only carries forwarded headers, and counts as an ordinary one.
func GroupOf(header nats.Header, to string) (group string, ok bool) {
	group, _, hasKey := strings.Cut(header.Get(HeaderGroupKey), "/")
	return group, hasKey && header.Get(HeaderGroupOwner) == to
}

// IsForGroup reports whether a message goes to the queue of a balance group, and not to the inbox.
func IsForGroup(kind Kind, header nats.Header, to string) bool {
	if kind != KindRequest || len(header) == 0 {
		return false
	}
	_, ok := GroupOf(header, to)
	return ok
}
