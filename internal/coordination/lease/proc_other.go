//go:build !linux

package lease

import (
	"context"
	"errors"
)

// thisProcess returns no id, because this system offers none that only one process has.
func thisProcess() string { return "" }

func awaitExit(context.Context, string) error {
	return errors.New("this operating system cannot watch another process")
}

func hasEnded(string) bool { return false }
