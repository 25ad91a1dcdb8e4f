//go:build !linux && !windows

package process

// scan returns nil, because the processes of a command are not listed on this system.
func (c *child) scan() []proc { return nil }
