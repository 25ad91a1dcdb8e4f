package wire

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
