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

// GoCommand returns the path of the go command. go test puts it on the PATH, but a test that was
// cross-compiled, as for Wine, has none and is skipped.
func GoCommand(t testing.TB) string {
	t.Helper()
	return Program(t, "go", "install Go on the system that runs the test")
}
