//go:build !windows

package natstest

// UnderWine returns false on this system.
func UnderWine() bool { return false }
