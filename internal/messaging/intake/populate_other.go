//go:build !linux

package intake

func populate([]byte) {}
