package testenv

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// releaseCacheVariable names the directory that ReleaseCache returns.
const releaseCacheVariable = "FABRIC_TEST_CACHE"

// ReleaseCache returns the directory for the sources and programs of the previous release. It is in
// the user's real cache, because building them all takes many minutes.
func ReleaseCache() string {
	if dir := os.Getenv(releaseCacheVariable); dir != "" {
		return dir
	}
	cache, err := os.UserCacheDir()
	if err != nil { // no home
		cache = os.TempDir()
	}
	return filepath.Join(cache, "natsfabric-tests")
}

// pinBuildSettings puts the paths that builds derive from the home into the environment. Otherwise
// a test that runs the go command would download and compile everything again.
func pinBuildSettings() error {
	pinned := map[string]string{releaseCacheVariable: ReleaseCache()}

	goEnv := exec.Command("go", "env", "-json", "GOCACHE", "GOMODCACHE", "GOPATH", "GOENV")
	goEnv.Stderr = os.Stderr
	out, err := goEnv.Output()
	if err == nil {
		err = json.Unmarshal(out, &pinned)
	}
	if err != nil && !errors.Is(err, exec.ErrNotFound) { // a cross-compiled test has no go command
		return fmt.Errorf("go env: %w", err)
	}

	// A build only reads these files: for the login of a module proxy, and for git's permission to
	// use a checkout that another user owns.
	if home, err := os.UserHomeDir(); err == nil {
		pinned["NETRC"] = filepath.Join(home, ".netrc")
		pinned["GIT_CONFIG_GLOBAL"] = gitConfigPath(home)
	}

	for name, value := range pinned {
		if os.Getenv(name) != "" {
			continue
		}
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return nil
}

// gitConfigPath returns the file that "git config --global" uses.
func gitConfigPath(home string) string {
	path := filepath.Join(home, ".gitconfig")
	if _, err := os.Stat(path); err == nil {
		return path
	}
	return filepath.Join(cmp.Or(os.Getenv("XDG_CONFIG_HOME"), filepath.Join(home, ".config")), "git", "config")
}

// disableGoTelemetry does what "go telemetry off" does, in the temporary home. Otherwise the go
// command starts a background process, which can write there after the home has been removed.
func disableGoTelemetry() error {
	config, err := os.UserConfigDir()
	if err != nil {
		return err
	}
	dir := filepath.Join(config, "go", "telemetry")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "mode"), []byte("off"), 0o600)
}
