package fabric

import "github.com/natsfabric/natsfabric/internal/protocol/wire"

// A stoppedReceiverError is the error for wire.CodeStopped. It matches ErrInboxFull, because
// programs retry on that error, and this message is just as certainly unhandled. But it has a text
// of its own, because more room or more workers would not help.
type stoppedReceiverError struct{}

func (stoppedReceiverError) Error() string {
	return "fabric: the receiver has stopped handling messages, as during a shutdown: try again when it is back"
}

func (stoppedReceiverError) Unwrap() error { return ErrInboxFull }

// meansInboxFull reports whether a rejection with code is treated like that of a full inbox.
func meansInboxFull(code string) bool { return code == "" || code == wire.CodeStopped }
