package smallfile

import (
	"os"
	"path/filepath"
)

// Absolute returns a path that names the same file in every working directory. It returns path
// itself if there is no such file, or if the absolute path does not lead to it: the process may
// lack access to a parent directory, or ".." may follow a symbolic link.
func Absolute(path string) string {
	absolute, err := filepath.Abs(path)
	if err != nil {
		return path
	}

	want, wantErr := os.Stat(path)
	got, gotErr := os.Stat(absolute)
	if wantErr != nil || gotErr != nil || !os.SameFile(got, want) {
		return path
	}
	return absolute
}
