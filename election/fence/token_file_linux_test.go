package fence

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestOpenRefusesDirectoryThatCannotBeSynced(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "tokens"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	// Like some shares, /proc returns EINVAL for the sync of a directory.
	if _, err := Open(fmt.Sprint("/proc/self/fd/", file.Fd())); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("got %v, want EINVAL", err)
	}
}
