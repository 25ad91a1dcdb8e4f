//go:build unix

package nodetest

import (
	"fmt"
	"os"
	"os/exec"
)

// AsChild runs f instead of the tests and then exits, if the environment variable is set.
func AsChild(variable string, f func(value string) error) {
	value := os.Getenv(variable)
	if value == "" {
		return
	}
	if err := f(value); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// ChildCommand returns the command that starts a test binary with the environment variable set. See
// AsChild.
func ChildCommand(program, variable, value string) *exec.Cmd {
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), variable+"="+value)
	return cmd
}
