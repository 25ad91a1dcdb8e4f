package backup

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
)

// fileMode keeps other users from reading a backup.
const fileMode = 0o600

// WriteFile stores what save writes as path, once that is complete and synced. It replaces an
// earlier file only if the new backup continues it. Otherwise the earlier one may have the only
// copy of what NATS has lost, so WriteFile renames it, and calls warn.
func WriteFile(path string, warn Printf, save func(io.Writer) (*Manifest, error)) (saved *Manifest, err error) {
	fill := func(w io.Writer) (err error) {
		saved, err = save(w)
		return err
	}
	install := func(temporary, path string) error {
		if !mayReplace(path, saved) {
			kept := unusedPath(path + ".before-" + saved.Time.Format("20060102T150405Z"))
			if err := os.Rename(path, kept); err != nil {
				return err
			}
			warn("%s is not an earlier backup of the same streams, so it is kept as %s; if NATS has lost data, restore that file", path, kept)
		}
		return os.Rename(temporary, path)
	}
	err = atomicfile.Write(path, fileMode, fill, install)
	return saved, err
}

// mayReplace reports whether the file at path is absent, empty, or a backup that next continues.
func mayReplace(path string, next *Manifest) bool {
	file, err := os.Open(path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return false
	}
	if info.Size() == 0 {
		return true
	}
	old, err := openManifest(file, info.Size())
	return err == nil && next.continues(&old.Manifest)
}

// unusedPath returns path, with a number if a file has that name.
func unusedPath(path string) string {
	candidate := path
	for n := 2; ; n++ {
		if _, err := os.Lstat(candidate); err != nil {
			return candidate
		}
		candidate = fmt.Sprintf("%s-%d", path, n)
	}
}
