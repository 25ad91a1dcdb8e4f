// Package testenv keeps tests away from the files and settings of the user who runs them. A test
// program calls [Main], and then has a temporary home, which the processes that it starts inherit.
// Only Go's caches and the [ReleaseCache] stay where they are.
//
// This package is apart from natstest so that a test program need not link nats-server to use it.
package testenv

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"testing"
)

// homeVariable names the temporary home. It tells a test program that another one has started it.
const homeVariable = "FABRIC_TEST_HOME"

// Main runs the tests in a temporary home, and returns their exit code. Call it from TestMain.
func Main(m *testing.M) int {
	// A child keeps the environment that its test has chosen. It may also be killed, and could then
	// not remove a home of its own.
	if os.Getenv(homeVariable) != "" {
		return m.Run()
	}

	home, err := os.MkdirTemp("", "home")
	if err == nil {
		defer os.RemoveAll(home)
		err = isolate(home)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "the tests cannot set up a temporary home: %v\n", err)
		os.Exit(1)
	}

	collectLessGarbage()
	return m.Run()
}

// isolate makes home the home of this process, and removes the user's settings.
func isolate(home string) error {
	if err := pinBuildSettings(); err != nil {
		return err
	}

	unsetUserVariables()
	err := os.Setenv(homeVariable, home)
	for name, value := range homeVariables(home) {
		err = errors.Join(err, os.Setenv(name, value))
	}
	if err != nil {
		return err
	}
	return disableGoTelemetry()
}

// collectLessGarbage makes the collector run less often. The heaps of most tests are so small that
// it would take a quarter of their time. Benchmarks keep the defaults, as users' programs do.
func collectLessGarbage() {
	flag.Parse()
	runsBenchmarks := flag.Lookup("test.bench").Value.String() != ""
	if runsBenchmarks || os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(4 << 30)
}
