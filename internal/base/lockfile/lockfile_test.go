package lockfile

import (
	"errors"
	"path/filepath"
	"testing"
)

func TestOpen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a.lock")
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if g, err := Open(path); !errors.Is(err, ErrHeld) {
		t.Errorf("the second Open = %v, %v, want ErrHeld", g, err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if f, err = Open(path); err != nil {
		t.Fatalf("Open of a file that was closed: %v", err)
	}
	f.Close()
	if _, err := Open(filepath.Join(path, "below")); err == nil || errors.Is(err, ErrHeld) {
		t.Errorf("Open where no file can be = %v", err)
	}
}
