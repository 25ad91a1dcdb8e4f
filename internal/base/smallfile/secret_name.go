package smallfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A secret is easily put where the name of its file belongs, as when a variable is filled from a
// Kubernetes Secret. No file has that name, and the error would print it.

const hiddenName = "***"

var (
	// contentPattern matches a part of PEM, JSON or any text with several lines, and of a seed, a
	// JWT or other encoded bytes.
	contentPattern = regexp.MustCompile(`[\x00-\x1f{"]|-----|=$|[A-Za-z0-9+]{24}`)
	// pathPattern matches a beginning or an extension that tells a relative path from a password.
	pathPattern = regexp.MustCompile(`^(\.{1,2}|~)[/\\]|\.(creds|nk|nkey|seed|jwt|key|pem|crt|json|conf|txt)$`)
)

// LooksLikeContent reports whether name seems to be the content of a secret's file. It ignores the
// leading part of name that exists in the file system.
func LooksLikeContent(name string) bool { return contentPattern.MatchString(missingPart(name)) }

// SafeName returns path if it exists or is recognizable as a path, and otherwise a placeholder.
func SafeName(path string) string {
	isPath := missingPart(path) != path || filepath.IsAbs(path) || pathPattern.MatchString(path)
	if path == "" || isPath && !LooksLikeContent(path) {
		return path
	}
	return hiddenName
}

// HideName returns err, unless it wraps an [fs.PathError] whose path could be a secret. It then
// returns only that PathError, without its path.
func HideName(err error) error {
	e, ok := errors.AsType[*fs.PathError](err)
	if !ok || SafeName(e.Path) == e.Path {
		return err
	}
	return fmt.Errorf("%w (the value is hidden in case it is the secret itself: give the path of its file)",
		&fs.PathError{Op: e.Op, Path: hiddenName, Err: e.Err})
}

// missingPart returns what follows the longest existing prefix of path.
func missingPart(path string) string {
	parts := strings.SplitAfter(filepath.ToSlash(path), "/")
	end := len(path)
	for _, part := range slices.Backward(parts) {
		if _, err := os.Lstat(path[:end]); err == nil {
			break
		}
		end -= len(part)
	}
	return path[end:]
}
