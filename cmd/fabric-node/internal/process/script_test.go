//go:build unix

package process

import (
	"errors"
	"os"
	"testing"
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
