package login

import (
	"os"
	"os/user"
	"path/filepath"
	"strings"

	"github.com/natsfabric/natsfabric/internal/base/smallfile"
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
			return smallfile.Absolute(found), true
		}
	}
	return "", false
}

// expandHome replaces a leading ~ by the home directory that has the file, or by the first one.
func expandHome(path string) string {
	rest, ok := strings.CutPrefix(path, "~")
	isNameWithTilde := ok && rest != "" && !os.IsPathSeparator(rest[0]) && exists(path)
	if !ok || isNameWithTilde {
		return path
	}

	homes := homeDirs()
	for _, home := range homes {
		if p := filepath.Join(home, rest); exists(p) {
			return p
		}
	}
	if len(homes) == 0 {
		return path
	}
	return filepath.Join(homes[0], rest)
}

// homeDirs returns this user's home directories: that of the environment, and that of the system, which the
// nats command uses. The two differ under sudo and in some services.
func homeDirs() (all []string) {
	if home, err := os.UserHomeDir(); err == nil {
		all = append(all, home)
	}
	if u, err := user.Current(); err == nil && u.HomeDir != "" && (len(all) == 0 || all[0] != u.HomeDir) {
		all = append(all, u.HomeDir)
	}
	return all
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
