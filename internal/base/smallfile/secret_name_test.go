package smallfile

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
)

func TestErrorShowsOnlyAPath(t *testing.T) {
	seed := "SU" + strings.Repeat("A7", 28)
	for name, shown := range map[string]bool{
		"user.creds": true,
		"./user":     true,
		filepath.Join(t.TempDir(), "nats", "key"): true,

		seed:                             false,
		filepath.Join(t.TempDir(), seed): false,
		"hunter2":                        false,
		"/9j/4AAQ/SkZJRg==":              false,
		"eyJ0eXAiOiJKV1QiLCJhbGciOiJlZDI1NTE5In0.e30.key": false,
	} {
		_, err := Read(name)
		if !errors.Is(err, fs.ErrNotExist) || strings.Contains(err.Error(), name) != shown {
			t.Errorf("Read(%q) = %v, want ErrNotExist, and the name shown: %t", name, err, shown)
		}
	}
}
