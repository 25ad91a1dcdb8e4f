//go:build !linux

package natstest

import "os/exec"

// DieWithParent does nothing: this system cannot tell a process about the end of
// its parent.
func DieWithParent(*exec.Cmd) {}
