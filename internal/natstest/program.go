package natstest

import (
	"os/exec"
	"testing"
)

// Program returns the path of a program that a test needs. If it is missing, the test is skipped with the advice how to get it.
func Program(t testing.TB, name, howToGet string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("needs %s on the PATH: %s", name, howToGet)
	}
	return path
}
