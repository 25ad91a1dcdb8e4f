package outage

import (
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/errdefs"
)

const (
	unreachable = "NATS is unreachable"
	advice      = "; check the server and the network"
)

// An Error says that a call has failed with Err because NATS is unreachable. It matches
// errdefs.ErrDisconnected only if the call has had no effect, because callers retry on that.
type Error struct {
	Err        error
	noEffect   bool
	leaderless bool // only JetStream is unavailable, which the text of Err says
}

// Error replaces the text of nats.ErrReconnectBufExceeded, which would send people looking for a
// full buffer.
func (e *Error) Error() string {
	if e.leaderless {
		return e.Err.Error()
	}

	text := strings.ReplaceAll(e.Err.Error(), nats.ErrReconnectBufExceeded.Error(), unreachable)
	if !strings.Contains(text, unreachable) {
		text += ": " + unreachable
	}
	return text + advice
}

func (e *Error) Unwrap() error        { return e.Err }
func (e *Error) Is(target error) bool { return e.noEffect && target == errdefs.ErrDisconnected }

// A closedError says that a call has failed with err because its node has left, or is leaving.
type closedError struct{ err error }

// Error replaces the texts with which the layers below report that. They would send people looking
// for a broken connection.
func (e *closedError) Error() string {
	closed := errdefs.ErrClosed.Error()
	text := strings.NewReplacer(nats.ErrConnectionClosed.Error(), closed, lease.ErrLeft.Error(), closed).Replace(e.err.Error())
	if !strings.Contains(text, closed) {
		text += ": " + closed
	}
	return text
}

func (e *closedError) Unwrap() error        { return e.err }
func (e *closedError) Is(target error) bool { return target == errdefs.ErrClosed }
