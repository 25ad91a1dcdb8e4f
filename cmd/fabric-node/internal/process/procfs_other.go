//go:build !linux

package process

import (
	"errors"
	"os"
	"syscall"
)

// These functions need the /proc of Linux to do better.

func handlesSignal(int, syscall.Signal) bool { return true }

// ioctlUnreadBytes is FIONREAD.
const ioctlUnreadBytes = 0x4004667f

func reopen(*os.File) (*os.File, error) { return nil, errors.ErrUnsupported }

func ownExecutable() (string, error) { return os.Executable() }

func setProcessName(string) {}
