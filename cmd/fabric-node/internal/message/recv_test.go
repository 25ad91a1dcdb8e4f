package message

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"testing"
)

func TestReceivedFileKeepsASafeName(t *testing.T) {
	const fallback, dated = "stream", "db-2027-01-02T03:00:00.sql"
	names := map[string]string{
		"dump.sql": "dump.sql", dated: dated,
		"": fallback, ".": fallback, "..": fallback, "-": fallback,
		"../dump": fallback, "/dump": fallback, "a/b": fallback, `a\b`: fallback,
	}
	if runtime.GOOS == "windows" {
		names[dated] = fallback
	}

	for sent, want := range names {
		dir := t.TempDir()
		file, err := destination{path: dir}.sinkFor(sent, false)
		if err == nil {
			err = file.commit(nil)
		}
		if err != nil {
			t.Fatalf("receive %q: %v", sent, err)
		}
		if got, err := os.ReadDir(dir); len(got) != 1 || got[0].Name() != want {
			t.Errorf("%q arrived as %v (%v), want %s", sent, got, err, want)
		}
	}
}

type failingDisk struct{}

var errDisk = errors.New("the disk has failed")

func (failingDisk) Sync() error { return errDisk }

func TestFileThatCannotBeSyncedIsNotConfirmed(t *testing.T) {
	dir := t.TempDir()
	for name, to := range map[string]destination{
		"a file":            {path: filepath.Join(dir, "dump")},
		"redirected output": {direct: io.Discard, onDisk: failingDisk{}},
	} {
		file, err := to.sinkFor("dump", false)
		if err != nil || file.onDisk == nil {
			t.Fatalf("%s: got %+v, %v, want a sink with a file to sync", name, file, err)
		}
		file.onDisk = failingDisk{}

		if err := file.commit(nil); !errors.Is(err, errDisk) {
			t.Errorf("%s: commit = %v, want %v", name, err, errDisk)
		}
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("%s: %v is left, want no file", name, left)
		}
	}
}
