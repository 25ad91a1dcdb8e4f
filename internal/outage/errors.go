package outage

import (
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

const (
	unreachable = "NATS is unreachable"
	advice      = "; check the server and the network"
)

// An Error says that a call has failed with Err because NATS is unreachable. It matches
// errdefs.ErrDisconnected only if the call has had no effect, because callers retry on that.
type Error struct {
	Err      error
	noEffect bool
}

// Error replaces the text of nats.ErrReconnectBufExceeded, which would send people looking for a
// full buffer.
func (e *Error) Error() string {
	text := strings.ReplaceAll(e.Err.Error(), nats.ErrReconnectBufExceeded.Error(), unreachable)
	if !strings.Contains(text, unreachable) {
		text += ": " + unreachable
	}
	return text + advice
}

func (e *Error) Unwrap() error        { return e.Err }
func (e *Error) Is(target error) bool { return e.noEffect && target == errdefs.ErrDisconnected }
