package testenv

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestMain(m *testing.M) { Main(m) }

// usersHomeVariable makes TestMainLeavesTheUserAlone act as the test of a user with that home.
const usersHomeVariable = "FABRIC_TEST_USERS_HOME"

var usersSettings = []string{"HISTFILE", "BASH_ENV", "XDG_CACHE_HOME", "NATS_CONTEXT", "FABRIC_SERVER"}

func TestMainLeavesTheUserAlone(t *testing.T) {
	if usersHome := os.Getenv(usersHomeVariable); usersHome != "" {
		checkIsolatedFrom(t, usersHome)
		return
	}

	temp := t.TempDir()
	usersHome := SetHome(t)
	if err := disableGoTelemetry(); err != nil {
		t.Fatal(err)
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), usersHomeVariable+"="+usersHome, "TMPDIR="+temp, "TMP="+temp,
		homeVariable+"=", releaseCacheVariable+"=", "GOCACHE=", "GOENV=")
	for _, name := range usersSettings {
		child.Env = append(child.Env, name+"="+filepath.Join(usersHome, name))
	}
	if out, err := child.CombinedOutput(); err != nil {
		t.Fatalf("the user's test: %v\n%s", err, out)
	}

	if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
		t.Errorf("the temporary directory has %v, %v, want nothing", left, err)
	}
}

func checkIsolatedFrom(t *testing.T, usersHome string) {
	dirs := map[string]func() (string, error){"home": os.UserHomeDir, "cache": os.UserCacheDir, "configuration": os.UserConfigDir}
	for name, find := range dirs {
		if dir, err := find(); err != nil || !strings.HasPrefix(dir, os.TempDir()) {
			t.Errorf("the %s is %q, %v, want one in %s", name, dir, err, os.TempDir())
		}
	}
	for _, name := range usersSettings {
		if value, ok := os.LookupEnv(name); ok {
			t.Errorf("%s is %q, want it unset", name, value)
		}
	}

	if dir := ReleaseCache(); !strings.HasPrefix(dir, usersHome) {
		t.Errorf("the cache of releases is %s, want one in %s", dir, usersHome)
	}
	if _, err := exec.LookPath("go"); err != nil {
		return
	}
	if dir, err := exec.Command("go", "env", "GOCACHE").Output(); !strings.HasPrefix(string(dir), usersHome) {
		t.Errorf("Go's cache is %q, %v, want one in %s", dir, err, usersHome)
	}
}
