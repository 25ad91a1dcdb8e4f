package smallfile

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
)

func TestLimit(t *testing.T) {
	want := map[string]error{}
	for size, err := range map[int]error{0: nil, Max: nil, Max + 1: ErrTooLarge} {
		path := filepath.Join(t.TempDir(), "key")
		if err := os.WriteFile(path, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		want[path] = err
	}
	if runtime.GOOS != "windows" {
		want["/dev/zero"], want["/dev/null"] = ErrTooLarge, nil
	}
	for path, want := range want {
		if _, err := Read(path); !errors.Is(err, want) {
			t.Errorf("Read(%s) = %v, want %v", path, err, want)
		}
	}
}
