package fence

import (
	"errors"
	"fmt"
)

var (
	// ErrClosed means that the gate was closed.
	ErrClosed = errors.New("fence: gate is closed")
	// ErrInUse means that another gate has the file open.
	ErrInUse = errors.New("fence: file is in use")
	// ErrCorrupt means that the file is damaged, or was not written by a gate. Open fails, because the
	// highest token is unknown. Find that token elsewhere, and recreate the file.
	ErrCorrupt = errors.New("fence: file is corrupt")
)

// A StaleError rejects a token that is 0, or lower than one that was admitted before.
type StaleError struct{ Token, Highest uint64 }

func (e *StaleError) Error() string {
	return fmt.Sprintf("fence: token %d is stale, %d was admitted", e.Token, e.Highest)
}
