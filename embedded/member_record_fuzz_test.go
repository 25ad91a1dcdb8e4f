package embedded

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// A member.json that exists names the server, or is an error. It never counts as missing, because
// the store would then accept another name.
func FuzzMemberRecord(f *testing.F) {
	dir := f.TempDir()
	for _, text := range []string{`{"name":"a-6222","routes":["a:6222","b:6222"]}`, `{"name":""}`, "null", ""} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if err := os.WriteFile(filepath.Join(dir, memberRecordName), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		record, err := readMemberRecord(dir)
		named := record != nil && record.Name != ""
		if !named && !errors.Is(err, ErrStore) {
			t.Errorf("%q is read as %+v, %v, want a name or ErrStore", text, record, err)
		}
	})
}
