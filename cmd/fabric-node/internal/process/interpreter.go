package process

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/advice"
)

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
			Hint: "remove them: sed -i 's/\\r$//' " + advice.Quote(name)}
	}
	// env also accepts relative entries in PATH, and has a default if PATH is not set.
	_, err := exec.LookPath(program)
	if err != nil && !errors.Is(err, exec.ErrDot) && (filepath.IsAbs(program) || os.Getenv("PATH") != "") {
		return &exit.Error{Code: exit.NoCommand, Err: fmt.Errorf("command %q cannot start: its interpreter %q is not found", name, program),
			Hint: "install it, or change the first line of " + name}
	}
	return nil
}

// readShebang returns the words after "#!" in the first line of a file, or nil.
func readShebang(path string) []string {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || runtime.GOOS == "windows" {
		return nil
	}
	file, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer file.Close()
	head := make([]byte, 256) // Linux reads no more
	n, _ := file.Read(head)
	first, _, whole := bytes.Cut(head[:n], []byte("\n"))
	line, script := strings.CutPrefix(string(first), "#!")
	if !script || !whole {
		return nil
	}
	return strings.FieldsFunc(line, func(r rune) bool { return r == ' ' || r == '\t' })
}
