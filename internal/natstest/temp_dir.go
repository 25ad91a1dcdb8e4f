package natstest

import "testing"

// SetTempDir makes os.TempDir return dir on any system.
func SetTempDir(t testing.TB, dir string) {
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir)
}
