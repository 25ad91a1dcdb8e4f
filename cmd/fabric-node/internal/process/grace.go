package process

import (
	"time"

	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

const (
	// DefaultFinishTimeout is the default of Grace.Finish. It is below the 30 s after which Kubernetes and the shipped systemd
	// units kill fabric-node itself.
	DefaultFinishTimeout = 20 * time.Second
	// defaultLossTimeout is the usual default of Grace.Loss. It is short, because it shortens the outage that a lease survives.
	defaultLossTimeout = time.Second
	// KillTime is reserved at the end of a lease for SIGKILL to take effect.
	KillTime = 100 * time.Millisecond
)

// A Grace says how much time a command gets before it is killed.
type Grace struct {
	Finish time.Duration // after a request to finish, and for leftovers
	Loss   time.Duration // after the request to stop now

	// SkipIdle stops the leftovers at once if none of them has work to finish.
	SkipIdle bool
}

// Margin returns how long before the end of its lease a command must be told to stop.
func (g Grace) Margin() time.Duration { return g.Loss + KillTime }

// BindGrace declares the flag --grace. Its usage must describe the defaults, because the flag's own is only that of Grace.Loss.
func BindGrace(fs *pflag.FlagSet, usage string) {
	fs.Duration("grace", defaultLossTimeout, usage+"; on Windows, only Ctrl-C can ask a command to finish, and a handover kills it at once")
}

// DefaultLoss returns the default of Grace.Loss under a lease of ttl.
func DefaultLoss(ttl time.Duration) time.Duration { return min(defaultLossTimeout, ttl/3-KillTime) }

// GivenGrace returns the value of --grace, and whether the user has given it.
func GivenGrace(fs *pflag.FlagSet) (grace time.Duration, given bool) {
	grace, _ = fs.GetDuration("grace") // without the flag, it is not given
	return grace, fs.Changed("grace")
}

// ParseGrace returns the times that --grace selects. The flag sets Grace.Finish. It also sets Grace.Loss if it is at most maxLoss,
// the longest time that fits into the lease. Otherwise Grace.Loss is defaultLoss.
func ParseGrace(fs *pflag.FlagSet, defaultLoss, maxLoss time.Duration) (Grace, error) {
	grace, given := GivenGrace(fs)
	switch {
	case !given:
		return Grace{Finish: DefaultFinishTimeout, Loss: max(defaultLoss, 0), SkipIdle: true}, nil
	case grace < 0:
		return Grace{}, exit.Usagef("--grace %v: it cannot be negative", grace)
	case grace > maxLoss:
		return Grace{Finish: min(grace, maxFinishTimeout), Loss: max(defaultLoss, 0)}, nil
	}
	return Grace{Finish: grace, Loss: grace}, nil
}

// maxFinishTimeout keeps sums of timeouts from overflowing.
const maxFinishTimeout = 10 * 365 * 24 * time.Hour

// StopWaitTimeout returns how long a request such as election transfer waits for a command on another host to stop. Unless the
// user has given --timeout, that includes the time which the command has by default.
func StopWaitTimeout(o cli.Options) time.Duration {
	if o.TimeoutGiven {
		return o.Timeout
	}
	return o.Timeout + DefaultFinishTimeout
}
