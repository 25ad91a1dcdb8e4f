package values

import (
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrNotFound means that the key does not exist.
	ErrNotFound = errors.New("values: no such key")
	// ErrConflict means that the key does not have the expected revision. Read it again.
	ErrConflict = errors.New("values: the key has another revision")
	// ErrFenced means that the token of [Set.Fenced] may not use the key. Stop the work that the
	// token belongs to.
	ErrFenced = errors.New("values: fenced")
	// ErrStale means that [Set.Cached] cannot know whether its result is current.
	ErrStale = errors.New("values: the copy may be out of date; check the connection to NATS")
	// ErrFull means that a write needs more room than values may take. The write was not applied.
	ErrFull = errors.New("values: no room")
)

// errSharedToken refuses the first deletion, because the fault would otherwise show only when the
// set has freed 4,096 keys: their highest token then locks out the holders of other partitions.
var errSharedToken = fmt.Errorf("%w: a key cannot be deleted under the token of a partition or an index, "+
	"because it would later fence out the holders of others; keep such data in Task.Put, or in a consumer group's state (Consumer.HandleState)", fabric.ErrConfig)

// errFreeing means that a write must be retried when the deleted keys of its set have expired.
var errFreeing = errors.New("the set is full, and its deleted keys are being freed")

// errFencing means that a fenced read must be retried, because another one is storing its token.
var errFencing = errors.New("another read is storing its token in the key")

// errChanged means that a key has changed between its read and the confirmation of the leader.
var errChanged = errors.New("the key has just changed")

// A refusal is an error that follows from a record, and so counts only if its read was current.
type refusal struct{ err error }

func (r *refusal) Error() string { return r.err.Error() }
