//go:build unix

package process

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// A script is refused only if env would not find its interpreter.
func TestInterpreterOfEnv(t *testing.T) {
	t.Chdir(t.TempDir())
	err := errors.Join(os.Mkdir("venv", 0o700), os.WriteFile("venv/snake", nil, 0o700), os.WriteFile("job", []byte("#!/usr/bin/env snake\n"), 0o700))
	if err != nil {
		t.Fatal(err)
	}
	for path, refused := range map[string]bool{"venv": false, "": false, "/nowhere": true} {
		t.Setenv("PATH", path)
		if err := checkInterpreter("job", "job"); (err != nil) != refused {
			t.Errorf("PATH=%s: checkInterpreter = %v, want a refusal: %t", path, err, refused)
		}
	}
}

// A shell with a flag cannot run a script with Windows line ends. Other interpreters may.
func TestLineEndAfterAFlag(t *testing.T) {
	t.Chdir(t.TempDir())
	for line, refused := range map[string]bool{"#!/bin/sh -e\r\n": true, "#!/bin/sh -e\n": false, "#!/usr/bin/env cat -u\r\n": false} {
		if err := os.WriteFile("job", []byte(line), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := checkInterpreter("job", "job"); (err != nil) != refused {
			t.Errorf("%q: checkInterpreter = %v, want a refusal: %t", line, err, refused)
		}
	}
}

// A deployment may finish between a failed start and the decision about its retry.
func TestRepairedCommandIsRetried(t *testing.T) {
	path := filepath.Join(t.TempDir(), "work")
	r, run := newRun(t, Spec{Argv: []string{path}})
	run()
	cause := r.result().Cause

	if err := os.WriteFile(path, []byte("#!/bin/sh\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	if !new(StartHistory).ShouldRetry(path, cause) {
		t.Errorf("no retry after %v", cause)
	}
}

func TestUnrecognizedFormatIsExplained(t *testing.T) {
	for content, want := range map[string]string{"echo saved\n": "does not begin with #!", "\x00\x01\x02\x03": "built for " + runtime.GOOS} {
		path := filepath.Join(t.TempDir(), "backup")
		if err := os.WriteFile(path, []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}

		r, run := newRun(t, Spec{Argv: []string{path}})
		run()
		got, ok := errors.AsType[*exit.Error](r.result().Cause)
		if !ok || got.Code != exit.NotExecutable || !strings.Contains(got.Error()+got.Hint, want) {
			t.Errorf("%q: %#v, want exit code 126 and %q", content, got, want)
		}
	}
}
