package natstest

import (
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

// sizeVariable is the environment variable that says how much all tests do. Without it, `go test ./...` is
// quick. With "ci", the slow tests run as well. With "night", campaigns also have their full length.
const sizeVariable = "FABRIC_TEST"

// size returns 0 for the quick run, 1 for CI and 2 for the night. It reads the environment anew each time,
// while a test runs. So the go command knows that the test depends on the variable, and does not take the
// result of another size from its cache.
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

// Slow skips a test that takes long, unless CI or the night runs it.
func Slow(t testing.TB) {
	t.Helper()
	if size() < 1 {
		skip(t, "ci")
	}
}

// Campaign skips a test that takes minutes, unless the night runs it.
func Campaign(t testing.TB) {
	t.Helper()
	if !Night() {
		skip(t, "night")
	}
}

func skip(t testing.TB, size string) {
	t.Helper()
	pkg := "."
	if info, ok := debug.ReadBuildInfo(); ok {
		pkg = strings.TrimSuffix(info.Path, ".test")
	}
	t.Skipf("takes long; to run it: %s=%s go test %s -run '^%s$'", sizeVariable, size, pkg, t.Name())
}

// Quick reports whether the slow tests are skipped.
func Quick() bool { return size() == 0 }

// Night reports whether campaigns have their full length.
func Night() bool { return size() == 2 }

// Fewer returns n in CI, and an eighth of n in the quick run or while the race detector is on. It is for the
// number of random steps in a test, and for the time that a test covers. Call it while the test runs.
func Fewer[N ~int | ~int64](n N) N {
	if Race || size() < 1 {
		return n / 8
	}
	return n
}
