package textfile

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRead(t *testing.T) {
	for name, tt := range map[string]struct{ saved, want string }{
		"empty":                {"", ""},
		"UTF-8":                {"aé", "aé"},
		"UTF-8 with a mark":    {"\uFEFFaé", "aé"},
		"UTF-16, little end":   {"\xff\xfea\x00\xe9\x00", "aé"},
		"UTF-16, big end":      {"\xfe\xff\x00a\x00\xe9", "aé"},
		"a Latin-1 password":   {"a\xe9", "a\xe9"},
		"Latin-1 after a mark": {"\uFEFFa\xe9", "a\xe9"},
	} {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, []byte(tt.saved), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := Read(path); err != nil || string(got) != tt.want {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, tt.want)
		}
	}
}
