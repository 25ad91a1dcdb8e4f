// Package smallfile reads files that a user names and that are small by nature: keys, certificates and settings. A
// wrong path may name a device or a pipe that never ends.
package smallfile

import (
	"fmt"
	"io"
	"io/fs"
	"os"
)

// Max is the size of the largest file that Read takes. The certificates of all public authorities need a tenth of it.
const Max = 4 << 20

// ErrTooLarge says that a file has more than Max bytes.
var ErrTooLarge = fmt.Errorf("the file has more than %d MiB: check its path", Max>>20)

// Read is [os.ReadFile] with a limit. It stops with [ErrTooLarge] as soon as it has read more than Max bytes.
// Its error omits a path that could be a secret: see [HideName].
func Read(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, HideName(err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, Max+1))
	if len(text) > Max {
		return nil, &fs.PathError{Op: "read", Path: path, Err: ErrTooLarge}
	}
	return text, err
}

// ReadsOnce reports whether one of the paths names a pipe or a device, whose bytes come only once. Opening a named pipe
// again would also block until somebody writes to it.
func ReadsOnce(paths ...string) bool {
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() && !info.IsDir() {
			return true
		}
	}
	return false
}
