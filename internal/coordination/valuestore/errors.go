package valuestore

import "errors"

// ErrFull means that a write needs more room than values may take.
var ErrFull = errors.New("values: no room")

// errFreeing means that a write must be retried when the deleted keys of its set have expired.
var errFreeing = errors.New("the set is full, and its deleted keys are being freed")
