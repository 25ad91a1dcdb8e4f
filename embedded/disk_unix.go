//go:build darwin || dragonfly || freebsd || linux

package embedded

import "syscall"

// errDiskFull is the error of a write to a full disk.
const errDiskFull = syscall.ENOSPC

// minFreeInodes is how many more files a disk must have room for. Without a new file, a stream soon takes no messages.
const minFreeInodes = 32

// diskFree returns how many bytes this user can still write to the disk that dir is on. It returns 0 if the disk has room
// for fewer than fewFiles files.
func diskFree(dir string) (int64, error) {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		return 0, err
	}
	if fs.Files > 0 && int64(fs.Ffree) < minFreeInodes { // some file systems have no limit, and say 0 of 0
		return 0, nil
	}
	return int64(fs.Bavail) * int64(fs.Bsize), nil
}
