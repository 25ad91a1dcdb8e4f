package natstest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// UnsetUserVariables removes the NATS_ and FABRIC_ variables of whoever runs the tests, except
// those that begin with FABRIC_TEST. Call it in TestMain if the tested code reads them.
func UnsetUserVariables() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		isSetting := strings.HasPrefix(name, "NATS_") || strings.HasPrefix(name, "FABRIC_")
		if isSetting && !strings.HasPrefix(name, sizeVariable) {
			os.Unsetenv(name)
		}
	}
}

// SetHome gives the test an empty home directory on any system, and returns it. The directories
// for caches and NATS contexts are inside it.
func SetHome(t testing.TB) string {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("XDG_CONFIG_HOME", "")
	t.Setenv("XDG_CACHE_HOME", filepath.Join(home, ".cache"))
	t.Setenv("USERPROFILE", home)
	t.Setenv("LOCALAPPDATA", filepath.Join(home, ".cache"))
	return home
}

// SetTempDir makes os.TempDir return dir on any system.
func SetTempDir(t testing.TB, dir string) {
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir)
}
