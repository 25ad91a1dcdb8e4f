//go:build !unix

package login

import "io/fs"

// ownedByUser always returns true, because only this user can write to the cache directory.
func ownedByUser(fs.FileInfo) bool { return true }

// sameOwner always returns false, because the owners of files are not known here.
func sameOwner(_, _ fs.FileInfo) bool { return false }
