package message

import (
	"os"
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
