//go:build unix

package login

import (
	"io/fs"
	"os"
	"syscall"
)

// ownedByUser reports whether the file belongs to this user.
func ownedByUser(st fs.FileInfo) bool {
	s, ok := st.Sys().(*syscall.Stat_t)
	return ok && int(s.Uid) == os.Getuid()
}
