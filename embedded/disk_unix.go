//go:build darwin || dragonfly || freebsd || linux

package embedded

import "syscall"

// errDiskFull is the error of a write to a full disk.
const errDiskFull = syscall.ENOSPC

// minFreeInodes is the number of files that the disk must still be able to hold. A stream that cannot
// create a file soon stops accepting messages.
const minFreeInodes = 32

// diskFree returns the number of bytes that this user can still write to the disk that holds dir. It
// returns 0 if fewer than minFreeInodes inodes are free.
func diskFree(dir string) (int64, error) {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		return 0, err
	}
	if fs.Files > 0 && int64(fs.Ffree) < minFreeInodes { // file systems without a limit report 0 of 0
		return 0, nil
	}
	return int64(fs.Bavail) * int64(fs.Bsize), nil
}
