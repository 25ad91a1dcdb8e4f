//go:build !unix

package cli

import "os"

// sigSuspend is nil, because this system has no job control.
var sigSuspend os.Signal
