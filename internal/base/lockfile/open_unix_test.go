//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package lockfile

import (
	"path/filepath"
	"syscall"
	"testing"
)

// A child process has such a copy of each descriptor between its fork and its exec.
func TestCloseUnlocksDespiteACopy(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a.lock")
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	inherited, err := syscall.Dup(int(f.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)

	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if f, err = Open(path); err != nil {
		t.Fatalf("Open after Close = %v, want no error", err)
	}
	f.Close()
}
