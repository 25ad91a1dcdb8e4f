package outage

import (
	"errors"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// When a server of a cluster stops, the requests that were sent to it get no reply, although the
// node's connections to the other servers hold. The error alone does not show that, because other
// systems time out with the same one. So the calls that wait only for JetStream record their
// timeouts.

// minUnansweredWait is how long a call must have waited for its timeout to count. Otherwise a job
// that reaches its own time limit in the middle of a call would seem to have met an outage.
const minUnansweredWait = time.Second

// NoteTimeout records if a call that began at the given time has got no reply from JetStream. It is
// not for calls that wait for another process. m may be nil. Use it as
//
//	defer monitor.NoteTimeout(time.Now(), &err)
func (m *Monitor) NoteTimeout(began time.Time, err *error) {
	if m != nil && *err != nil && isTimeout(*err) && time.Since(began) >= minUnansweredWait {
		m.timedOutAt.Store(new(time.Now()))
	}
}

// TimedOutSince reports whether err may be a timeout that NoteTimeout has recorded since t. m may
// be nil.
func (m *Monitor) TimedOutSince(t time.Time, err error) bool {
	if m == nil || !isTimeout(err) {
		return false
	}
	at := m.timedOutAt.Load()
	return at != nil && !at.Before(t)
}

// isTimeout reports whether err says that a call has stopped waiting for its reply.
func isTimeout(err error) bool {
	is := func(target error) bool { return errors.Is(err, target) }
	return slices.ContainsFunc(timeoutErrors, is) || is(errdefs.ErrUnknownOutcome)
}
