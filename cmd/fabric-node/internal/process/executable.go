package process

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/base/advice"
)

// CheckExecutable returns an error if the program or its interpreter cannot be found. Call it first, so that a typo is
// reported before any waiting.
func CheckExecutable(name string) error {
	path, err := exec.LookPath(name)
	if err != nil {
		return commandError(name, err)
	}
	return checkInterpreter(name, path)
}

// A lateCheckError is an error of [CheckExecutable] just before a start. The check has passed at
// start-up, so the file has changed since, and may already be repaired.
type lateCheckError struct{ error }

func (e lateCheckError) Unwrap() error { return e.error }

// A StartHistory decides whether a wrapper retries a command that could not be started. It is safe for concurrent use.
//
// A deployment may remove a file for a moment, so the wrapper retries. But some faults pass [CheckExecutable], such as a script
// without "#!" or a program for another system. If the command has never started, such a fault was there at start-up, and the
// wrapper exits as it would have then.
type StartHistory struct{ started atomic.Bool }

// Started records that the command has started. It suits Spec.OnStart.
func (h *StartHistory) Started() { h.started.Store(true) }

// ShouldRetry reports whether to retry the command name, which could not be started because of err.
func (h *StartHistory) ShouldRetry(name string, err error) bool {
	if _, changed := errors.AsType[lateCheckError](err); changed || h.started.Load() {
		return true
	}

	code := exit.Code(err)
	return code != exit.NotExecutable && code != exit.NoCommand || CheckExecutable(name) != nil
}

func commandError(name string, err error) error {
	switch {
	case err == nil:
		return nil
	case strings.ContainsAny(name, " \t") && (errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist)):
		return &exit.Error{Code: exit.NoCommand, Err: fmt.Errorf("command %q not found: the quotes turn the program and its arguments into one word", strings.Fields(name + " ?")[0]+" ..."),
			Hint: "leave out the quotes around the command; for pipes and variables, write: -- " + shellExample}
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		return &exit.Error{Code: exit.NoCommand, Err: fmt.Errorf("command %q not found", name), Hint: "is it in PATH? see: " + findProgramCommand + " " + advice.Quote(name)}
	case errors.Is(err, exec.ErrDot):
		path, _ := exec.LookPath(name) // it returns the path together with this error
		return notExecutable(name, err, "name its directory too: "+advice.Quote("."+string(filepath.Separator)+filepath.Clean(path)))
	case errors.Is(err, errExecFormat):
		return execFormatError(name, err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EISDIR):
		return notExecutable(name, err, "see: "+showAccessCommand+" "+advice.Quote(name))
	}
	return &exit.Error{Code: exit.Wrapper, Err: fmt.Errorf("start %q: %w", name, err)}
}

func notExecutable(name string, cause error, hint string) error {
	return &exit.Error{Code: exit.NotExecutable, Err: fmt.Errorf("command %q cannot be executed: %w", name, cause), Hint: hint}
}

// execFormatError explains why the system does not recognize a file as a program. That surprises
// the author of a script without "#!", because shells and cron run such a script with sh.
func execFormatError(name string, err error) error {
	path, _ := exec.LookPath(name)
	head := ReadHead(path, maxShebangBytes)
	switch {
	case bytes.IndexByte(head, 0) >= 0: // not text
		return notExecutable(name, err, "use a program that was built for "+runtime.GOOS+"/"+runtime.GOARCH)
	case runtime.GOOS == "windows":
		return notExecutable(name, err, "name the script's interpreter first: -- INTERPRETER "+advice.Quote(name))
	case bytes.HasPrefix(head, []byte("#!")):
		return notExecutable(name, err, "check the interpreter in the first line of "+name)
	}
	return notExecutable(name, fmt.Errorf("it does not begin with #!, which names a script's interpreter: %w", err),
		"add a first line such as #!/bin/sh, or write: -- sh "+advice.Quote(path))
}

// checkInterpreter returns an error if path is a script whose interpreter is missing. The kernel would
// report the script itself as not found, and with "#!/usr/bin/env" the script would seem to have run and
// failed.
func checkInterpreter(name, path string) error {
	words := readShebang(path)
	if len(words) > 1 && filepath.Base(words[0]) == "env" && !strings.HasPrefix(words[1], "-") && !strings.Contains(words[1], "=") {
		words = words[1:]
	} else if len(words) == 0 || !filepath.IsAbs(words[0]) {
		return nil
	}
	program, windows := strings.CutSuffix(words[0], "\r")
	if windows || strings.HasSuffix(program, "sh") && strings.HasSuffix(words[len(words)-1], "\r") { // a shell refuses "-e\r"
		return &exit.Error{Code: exit.NoCommand, Err: fmt.Errorf("command %q cannot start: it has Windows line endings (CRLF), which its interpreter %s does not accept", name, program),
			Hint: "remove them: perl -pi -e 's/\\r$//' " + advice.Quote(name)}
	}
	// env also accepts relative entries in PATH, and has a default if PATH is not set.
	_, err := exec.LookPath(program)
	if err != nil && !errors.Is(err, exec.ErrDot) && (filepath.IsAbs(program) || os.Getenv("PATH") != "") {
		return &exit.Error{Code: exit.NoCommand, Err: fmt.Errorf("command %q cannot start: its interpreter %q is not found", name, program),
			Hint: "install it, or change the first line of " + name}
	}
	return nil
}

const maxShebangBytes = 256 // Linux reads no more

// readShebang returns the words after "#!" in the first line of a file, or nil.
func readShebang(path string) []string {
	first, _, whole := bytes.Cut(ReadHead(path, maxShebangBytes), []byte("\n"))
	line, script := strings.CutPrefix(string(first), "#!")
	if !script || !whole || runtime.GOOS == "windows" {
		return nil
	}
	return strings.FieldsFunc(line, func(r rune) bool { return r == ' ' || r == '\t' })
}

// ReadHead returns at most the first limit bytes of a file. It returns nil if path is not a regular
// file or cannot be opened.
func ReadHead(path string, limit int64) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return nil
	}
	file, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer file.Close()
	head, _ := io.ReadAll(io.LimitReader(file, limit))
	return head
}
