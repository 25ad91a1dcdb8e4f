package process

import "log/slog"

// Windows needs no keeper, because it kills the processes of a jobObject when fabric-node ends.

type keeperClient struct{}

var keeper keeperClient

func (keeperClient) ensureRunning(*slog.Logger) {}
func (keeperClient) watch(int)                  {}
func (keeperClient) forget(int)                 {}

// EnableKeeper does nothing on this system.
func EnableKeeper() (stop func()) { return func() {} }

// RunAsKeeper returns false on this system.
func RunAsKeeper() bool { return false }
