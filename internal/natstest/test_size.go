package natstest

import (
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

// sizeVariable is the environment variable that selects how much is tested. Without it, `go test ./...` is
// quick. "ci" adds the slow tests, and "night" also runs the fault tests at full length.
const sizeVariable = "FABRIC_TEST"

// size returns 0 for a quick run, 1 for CI and 2 for a nightly run. It reads the environment during each
// test, so that the go command includes the variable in the test's cache key.
func size() int {
	switch v := os.Getenv(sizeVariable); v {
	case "":
		return 0
	case "ci":
		return 1
	case "night":
		return 2
	default:
		panic(fmt.Sprintf("%s=%s: it must be ci, night or empty", sizeVariable, v))
	}
}

// Slow skips a slow test, except in CI and in nightly runs.
func Slow(t testing.TB) {
	t.Helper()
	if size() < 1 {
		skipUnlessSize(t, "ci")
	}
}

// Campaign skips a test that takes minutes, except in nightly runs.
func Campaign(t testing.TB) {
	t.Helper()
	if !Night() {
		skipUnlessSize(t, "night")
	}
}

// Long marks a quick test that lives through hours of fake time or moves many megabytes, and so takes too
// long with the race detector. It skips the test under -short, with which .ci/run runs the race detector.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes long with the race detector: run without -short")
	}
}

func skipUnlessSize(t testing.TB, size string) {
	t.Helper()
	pkg := "."
	if info, ok := debug.ReadBuildInfo(); ok {
		pkg = strings.TrimSuffix(info.Path, ".test")
	}
	t.Skipf("takes long; to run it: %s=%s go test %s -run '^%s$'", sizeVariable, size, pkg, t.Name())
}

// Quick reports whether the slow tests are skipped.
func Quick() bool { return size() == 0 }

// Night reports whether this is a nightly run.
func Night() bool { return size() == 2 }

// Fewer returns n, or an eighth of n in a quick run or under the race detector. Use it for the number of
// random steps in a test, or the time that it covers. Call it during the test.
func Fewer[N ~int | ~int64](n N) N {
	if Race || size() < 1 {
		return n / 8
	}
	return n
}
