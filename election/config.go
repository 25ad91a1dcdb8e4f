package election

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/internal/token"
)

// Config says which election to take part in.
type Config struct {
	// Name is required. It has at most 64 letters, digits, '_' and '-'.
	Name string

	// Grace is the time that the leader's work has to stop: a term's context ends that long before
	// another process can take the claim. Default 0. It must be less than half the node's Lease,
	// because a lease is renewed every three eighths of its length. With a larger Grace, a slow server
	// ends a term sooner.
	Grace time.Duration

	// HoldOnSuspend keeps the term when the lease runs out because the bucket takes no writes. The
	// term's context then lives on, and Valid is false. Either the lease is renewed and the same term
	// goes on, or another process ends the term. Use it for work whose every effect is fenced, or that
	// asks Valid before each effect. Default: the term ends.
	HoldOnSuspend bool

	// Failover says when this node, while it campaigns, takes over from a leader that
	// has died. Default [Lease].
	Failover Failover

	// Priority orders the candidates: when the claim is free, the one with the highest Priority comes
	// first. Among equals, the one that has been in the fabric longest comes first. Priority alone
	// never ends a term. Default 0.
	Priority int

	// Preempt asks a leader with a lower Priority to hand over to this node, while this node
	// campaigns. The leader stops its work first. Try does not ask.
	//
	// If the leadership falls back to a lower Priority within a minute of a preemption, the next preemption
	// is delayed by 10 s. The delay doubles with each such short term, up to an hour, so that a preferred
	// process that keeps failing does not keep stopping a healthy one. [Election.AskTransfer] is never delayed.
	Preempt bool

	// Command names what does the job of [Election.Once] and [Election.Each]: a program, or a function. It has up to
	// 256 bytes, and every observer sees it with each run. Two jobs that have the same election by mistake are told apart by it: see [ErrNameTaken]. Default: the
	// name of the function, which tells no jobs apart.
	Command string

	// MaxLate is how late [Election.Each] may begin a job if no process was there when it was due. Later than that, the
	// job is missed, and waits for the next time of its schedule. Default [DefaultMaxLate].
	MaxLate time.Duration

	// Logger gets state changes and swallowed errors. Default: discard.
	Logger *slog.Logger
}

// DefaultMaxLate is the default of Config.MaxLate.
const DefaultMaxLate = time.Hour

// A Failover says what proves to a candidate that the leader is dead.
type Failover uint8

const (
	// Lease accepts one proof only: the leader's lease has run out.
	Lease Failover = iota
	// Proof also accepts that the kernel has seen the leader's process end. This node must be on the
	// same machine, and must have seen the process alive before. It then leads within milliseconds. A
	// leader that is stopped, cut off, or on another machine keeps its lease. Proof works on Linux
	// only, and only among processes that share their namespaces of PIDs and of time.
	//
	// Processes that the leader has started may outlive it, and messages that it has sent may still
	// arrive: fence both. Do not use Proof in virtual machines that are cloned while they run.
	Proof
)

func (c Config) withDefaults(lease time.Duration) (Config, error) {
	if err := token.Check("election", c.Name); err != nil {
		return c, err
	}
	if c.Grace < 0 || c.Grace >= lease/2 {
		return c, &ConfigError{"Grace", fmt.Sprintf("%v is not within 0 and half the lease of %v", c.Grace, lease)}
	}
	if c.Failover > Proof {
		return c, &ConfigError{"Failover", fmt.Sprintf("%d is neither Lease nor Proof", c.Failover)}
	}
	if len(c.Command) > maxTextBytes {
		return c, &ConfigError{"Command", fmt.Sprintf("it has %d bytes, and may have %d", len(c.Command), maxTextBytes)}
	}
	if !utf8.ValidString(c.Command) {
		return c, &ConfigError{"Command", fmt.Sprintf("%q is not valid UTF-8", c.Command)}
	}
	if c.MaxLate < 0 {
		return c, &ConfigError{"MaxLate", fmt.Sprintf("%v is negative", c.MaxLate)}
	}
	c.MaxLate = cmp.Or(c.MaxLate, DefaultMaxLate)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c, nil
}
