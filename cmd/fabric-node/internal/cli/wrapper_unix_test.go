//go:build unix

package cli

import (
	"path/filepath"
	"testing"
)

// A sandbox can hide the device of a terminal that the process does have.
func TestHiddenDeviceDoesNotRuleOutATerminal(t *testing.T) {
	if !mayHaveTerminal(filepath.Join(t.TempDir(), "tty")) {
		t.Error("a missing device counts as no terminal, want it to count as a possible one")
	}
}
