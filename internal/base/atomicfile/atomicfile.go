// Package atomicfile writes files so that a reader sees all of the new content or none of it,
// even after a power failure.
//
// Some network shares cannot sync a directory, and neither can a user who may not read it. A write
// succeeds there, but a power failure can undo it. A caller that cannot accept that must also call
// [SyncDir].
package atomicfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Create writes a new file. If path exists, the error wraps [fs.ErrExist], so only one of several
// concurrent callers succeeds.
func Create(path string, data []byte, mode fs.FileMode) error {
	return Write(path, mode, content(data), os.Link)
}

// Replace writes a file, whether or not path exists.
func Replace(path string, data []byte, mode fs.FileMode) error {
	return Write(path, mode, content(data), os.Rename)
}

func content(data []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	}
}

// Write calls fill with a temporary file, and syncs that. Only if both succeed, it calls install,
// which makes the file available as path, as [os.Rename] does.
func Write(path string, mode fs.FileMode, fill func(io.Writer) error, install func(from, to string) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())

	_ = f.Chmod(mode) // some volumes have fixed modes; otherwise a failure leaves the file private
	err = fill(f)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := install(f.Name(), path); err != nil {
		return err
	}

	return SyncName(path)
}

// SyncName makes the name of the file at path survive a power failure, where that is possible.
func SyncName(path string) error {
	err := SyncDir(filepath.Dir(path))
	if isSyncImpossible(err) {
		return nil // the file is in place, and no retry could sync this directory
	}
	return err
}

// isSyncImpossible reports whether an error of SyncDir is due to the kind of file system or to the
// user's permissions, and not to a fault. File systems differ in the error with which they refuse.
func isSyncImpossible(err error) bool {
	return errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, fs.ErrPermission)
}

// SyncDir makes the names of a directory's files survive a power failure. It does nothing on
// Windows and AIX, which sync only what is open for writing.
func SyncDir(path string) error {
	if runtime.GOOS == "windows" || runtime.GOOS == "aix" {
		return nil
	}
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
