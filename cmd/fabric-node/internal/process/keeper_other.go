//go:build !unix

package process

import "log/slog"

// This system has no process groups, and so no keeper.

type keeperClient struct{}

var keeper keeperClient

func (keeperClient) ensureRunning(*slog.Logger) {}
func (keeperClient) watch(int)                  {}
func (keeperClient) forget(int)                 {}

// EnableKeeper does nothing on this system.
func EnableKeeper() (stop func()) { return func() {} }

// RunAsKeeper returns false on this system.
func RunAsKeeper() bool { return false }
