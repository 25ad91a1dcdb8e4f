package fabrictest_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"testing"
)

// An exampleT stands in for the *testing.T that examples do not have. It has only the methods that they need.
type exampleT struct {
	testing.TB
	ctx      context.Context
	cleanups []func()
	errors   []string
}

// newExampleT returns an exampleT, and a function that ends its test.
func newExampleT() (t *exampleT, done func()) {
	ctx, cancel := context.WithCancel(context.Background())
	t = &exampleT{ctx: ctx}
	return t, func() {
		cancel()
		for _, cleanup := range slices.Backward(t.cleanups) {
			cleanup()
		}
	}
}

func (t *exampleT) Helper()                        {}
func (t *exampleT) Failed() bool                   { return false }
func (t *exampleT) Context() context.Context       { return t.ctx }
func (t *exampleT) Output() io.Writer              { return io.Discard }
func (t *exampleT) Cleanup(f func())               { t.cleanups = append(t.cleanups, f) }
func (t *exampleT) Fatal(args ...any)              { panic(fmt.Sprint(args...)) }
func (t *exampleT) Fatalf(format string, a ...any) { panic(fmt.Sprintf(format, a...)) }

func (t *exampleT) Errorf(format string, a ...any) {
	t.errors = append(t.errors, fmt.Sprintf(format, a...))
}

func (t *exampleT) TempDir() string {
	dir, err := os.MkdirTemp("", "fabrictest-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
