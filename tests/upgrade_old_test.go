//go:build unix

package tests

import (
	"archive/zip"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// baseline is the release that today's code must live with, on one fabric and with what is
// stored. .ci/release changes these two lines, and adds the store to testdata.
const (
	baseline      = "1111c5f3dc22d94b173a1ed2d5818ea71309e3c5"
	baselineLevel = 2
)

// errNoHistory: the repository at hand cannot say what the baseline was.
var errNoHistory = errors.New("the history is not here")

// oldTests returns the path of the baseline's test binary, with today's puppet in it.
func oldTests(t testing.TB) string {
	t.Helper()
	return orSkip(t, buildOldTests)
}

// oldFabricNode returns the path of the baseline's program.
func oldFabricNode(t testing.TB) string {
	t.Helper()
	return orSkip(t, buildOldFabricNode)
}

var (
	buildOldTests = sync.OnceValues(func() (string, error) {
		return buildOld("tests.test", "test", "-c", "-vet=off", "./tests")
	})
	buildOldFabricNode = sync.OnceValues(func() (string, error) {
		return buildOld("fabric-node", "build", "./cmd/fabric-node")
	})
)

func orSkip(t testing.TB, build func() (string, error)) string {
	t.Helper()
	natstest.Slow(t)
	path, err := build()
	if errors.Is(err, errNoHistory) {
		t.Skipf("needs release %.7s from the history: run git fetch --unshallow first: %v", baseline, err)
	}
	natstest.Check(t, err)
	return path
}

// buildOld builds a program of the baseline with its own go.mod, and keeps it in the user's
// cache: the next time costs nothing.
func buildOld(name string, args ...string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil { // no home
		cache = os.TempDir()
	}
	cache = filepath.Join(cache, "natsfabric-tests", baseline)
	source := filepath.Join(cache, "source")
	key, overlay := puppetFiles(filepath.Join(source, "tests"))
	built := filepath.Join(cache, key, name)
	if _, err := os.Stat(built); err == nil {
		return built, os.Chtimes(filepath.Dir(built), time.Time{}, time.Now())
	}
	if err := checkOut(source); err != nil {
		return "", err
	}
	if err := errors.Join(dropUnused(cache), os.MkdirAll(filepath.Dir(built), 0o700)); err != nil {
		return "", err
	}
	// Other runs may do the same at this moment: each builds under a name of its own.
	dir := must(os.MkdirTemp(filepath.Dir(built), "building-"))
	defer os.RemoveAll(dir)
	if err := os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600); err != nil {
		return "", err
	}
	args = append([]string{args[0], "-overlay", filepath.Join(dir, "overlay.json"), "-o", filepath.Join(dir, name)}, args[1:]...)
	cmd := exec.Command("go", args...)
	cmd.Dir = source
	cmd.Env = append(os.Environ(), "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s of %.7s: %w\n%s", name, baseline, err, out)
	}
	return built, os.Rename(filepath.Join(dir, name), built)
}

// puppetFiles returns the overlay with which the puppet's files are compiled as if they were in
// dir, and a key that changes with them and with the compiler.
func puppetFiles(dir string) (key string, overlay []byte) {
	sum, replace := sha256.New(), map[string]string{}
	fmt.Fprintln(sum, runtime.Version())
	for _, name := range must(filepath.Glob("puppet_*test.go")) {
		text := must(os.ReadFile(name))
		fmt.Fprintf(sum, "%s %d\n%s", name, len(text), text)
		replace[filepath.Join(dir, name)] = must(filepath.Abs(name))
	}
	return fmt.Sprintf("%x", sum.Sum(nil)[:6]), must(json.Marshal(map[string]map[string]string{"Replace": replace}))
}

// checkOut puts the baseline's files into dir, unless they are there.
func checkOut(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		return err
	}
	work := must(os.MkdirTemp(filepath.Dir(dir), "source-"))
	defer os.RemoveAll(work)
	archive := filepath.Join(work, "archive.zip")
	if out, err := exec.Command("git", "-C", root, "archive", "--format=zip", "-o", archive, baseline).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %w: %s", errNoHistory, err, out)
	}
	files := must(zip.OpenReader(archive))
	defer files.Close()
	if err := os.CopyFS(filepath.Join(work, "source"), files); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(work, "source"), dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err // otherwise another run was faster
	}
	return nil
}

// dropUnused removes what no run has used for a week.
func dropUnused(cache string) error {
	for _, e := range must(os.ReadDir(cache)) {
		info, err := e.Info()
		if err != nil || e.Name() == "source" || time.Since(info.ModTime()) < 7*24*time.Hour {
			continue // one that is gone was removed by another run
		}
		if err := os.RemoveAll(filepath.Join(cache, e.Name())); err != nil {
			return err
		}
	}
	return nil
}
