package values

import "errors"

// Errors that callers branch on with errors.Is.
var (
	// ErrNotFound means that the key does not exist.
	ErrNotFound = errors.New("values: no such key")
	// ErrConflict means that the key does not have the expected revision. Read it again.
	ErrConflict = errors.New("values: the key has another revision")
	// ErrFenced means that the token of [Set.Fenced] may not use the key. Stop the work that it
	// belongs to.
	ErrFenced = errors.New("values: fenced")
	// ErrStale means that [Set.Cached] cannot know whether its result is current.
	ErrStale = errors.New("values: the copy may be out of date; check the connection to NATS")
	// ErrFull means that a write needs more room than values may take. It was not applied.
	ErrFull = errors.New("values: no room")
)

// errFreeing means that a write must be retried when the deleted keys of its set have expired.
var errFreeing = errors.New("the set is full, and its deleted keys are being freed")

// errChanged means that a key has changed between its read and the confirmation of the leader.
var errChanged = errors.New("the key has just changed")

// A refusal is an error that follows from a record, and so counts only if its read was current.
type refusal struct{ err error }

func (r *refusal) Error() string { return r.err.Error() }
