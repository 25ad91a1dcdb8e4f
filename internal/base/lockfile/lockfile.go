// Package lockfile opens files that only one process at a time can have open. The lock is released when the
// process exits, at the latest. On systems without such locks, the package only opens the file.
package lockfile

import (
	"errors"
	"os"
)

// ErrHeld means that another process has the file open.
var ErrHeld = errors.New("it is locked")

// A File is an open file that is locked until it is closed.
type File struct{ *os.File }
