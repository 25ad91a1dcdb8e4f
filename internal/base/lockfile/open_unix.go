//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package lockfile

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// Open opens and locks the file at path until the caller closes it. If there is no such file, Open makes
// it. Nobody may remove the file: two processes could then lock two files of the same name.
func Open(path string) (*File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if !errors.Is(err, syscall.EINTR) {
			break
		}
	}
	if err == nil {
		return &File{File: f}, nil
	}
	f.Close()
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, fmt.Errorf("%s: %w", path, ErrHeld)
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// Close unlocks the file and closes it. Closing alone would not release the lock while another
// goroutine starts a program, because the child shares all open files until its exec.
func (f *File) Close() error {
	if raw, err := f.SyscallConn(); err == nil {
		// If this fails, the lock still ends when the last copy of the file is closed.
		_ = raw.Control(func(fd uintptr) { _ = syscall.Flock(int(fd), syscall.LOCK_UN) })
	}
	return f.File.Close()
}
