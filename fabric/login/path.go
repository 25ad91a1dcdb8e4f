package login

import (
	"os"
	"path/filepath"
	"strings"
)

// initAuthorityFile is the name by which every context of embedded.Init refers to its authority.
const initAuthorityFile = "fabric-ca.pem"

// resolvePath finds the file that path names in a context in dir. It looks for a relative path in
// the working directory, as the nats command does, and then in dir. For initAuthorityFile the order
// is reversed, because a file of that name in the working directory may belong to other servers.
//
// If there is no such file, the result stays relative, so that an error can tell whether it is a
// secret that was given instead of a path.
func resolvePath(path, dir string) string {
	dirs := []string{"", dir}
	if path == initAuthorityFile {
		dirs = []string{dir, ""}
	}

	// A dollar sign starts a variable, unless it is part of the name of a file or its directory.
	literal := expandHome(path)
	if found, ok := findIn(dirs, literal); ok {
		return found
	}
	parent := filepath.Dir(literal)
	if _, ok := findIn(dirs, parent); ok && strings.Contains(filepath.Dir(path), "$") {
		return literal
	}

	expanded := expandHome(os.ExpandEnv(path))
	if found, ok := findIn(dirs, expanded); ok {
		return found
	}
	return expanded
}

// findIn returns path in the first of dirs that has it. "" stands for the working directory.
func findIn(dirs []string, path string) (found string, ok bool) {
	for _, dir := range dirs {
		found = path
		if dir != "" && !filepath.IsAbs(path) {
			found = filepath.Join(dir, path)
		}
		if exists(found) {
			return absolutePath(found), true
		}
	}
	return "", false
}

// absolutePath returns a path that names the same file in every working directory. It returns path
// itself if filepath.Abs does not lead to that file: ".." may follow a symbolic link, or the
// process may lack access to a parent directory.
func absolutePath(path string) string {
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

// expandHome replaces a first element ~ by the home directory, if there is one.
func expandHome(path string) string {
	rest, ok := strings.CutPrefix(filepath.ToSlash(path), "~/")
	home, err := os.UserHomeDir()
	if !ok || err != nil {
		return path
	}
	return filepath.Join(home, rest)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
