package balance

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/token"
)

// Defaults of [Config].
const (
	DefaultWorkers = 1
	DefaultSettle  = 100 * time.Millisecond
	// DefaultPartitions is enough partitions for a group of up to some hundred workers.
	DefaultPartitions = 1024
	// DefaultRevokeTimeout is how long the context of OnRevoke lasts.
	DefaultRevokeTimeout = 10 * time.Second
	// DefaultProbation is the longest probation of a PID that comes and goes.
	DefaultProbation = 30 * time.Second
)

// Limits of [Config].
const (
	// MaxSettle is the ceiling of the settle window. However often members come and go, a new
	// view is written at most this long after the first change. If nobody is gone, the limit is
	// twice as long after 16 members have come, and three times as long after 32
	// ([Config.Settle]).
	MaxSettle = time.Second
	// MaxWorkers is the most indices one member can want. A larger number in a
	// record that did not come from this package counts as MaxWorkers.
	MaxWorkers = 1 << 16
	// MaxTotal is the most indices a group can have, so that an index fits an int
	// on every machine. A member that would exceed it is placed without an index.
	MaxTotal = math.MaxInt32
	// MaxPartitions is the most partitions a group can have. The limit exists because the
	// group's view must have room for their holders.
	MaxPartitions = 1 << 15
	// MaxWeight is the largest Weight.
	MaxWeight = 1 << 10
	// MaxStrict is the most indices a member can want in a strict mode, where each index has a
	// record of its own.
	MaxStrict = 1 << 10
	// MaxRejoin is the longest Rejoin.
	MaxRejoin = 24 * time.Hour
	// MaxProbation is the longest Probation.
	MaxProbation = 10 * time.Minute
)

// Config says which group to join and how much of its work to take. The zero value
// of every field but Group is its default.
type Config struct {
	// Group names the group; required for Join, and ignored by Static. The members
	// of one fabric that name the same group share its indices. Letters, digits,
	// '_' and '-', at most 64.
	Group string

	// Workers is how many indices the member wants, at most [MaxWorkers]. 0 means
	// [DefaultWorkers]; negative is an error.
	Workers int

	// Passive joins to watch: the member sees the total, takes no index, and adds no worker to
	// the group. Workers is ignored. Layout, Mode, PerZone and Partitions are ignored as soon as
	// the group has an active member: a passive member accepts how the group divides its work.
	Passive bool

	// Settle is how long the group must be quiet before a change of its members becomes a view,
	// so that many joins at once become one view. [MaxSettle] bounds the wait if the group does
	// not become quiet. For the first change after a calm, a tenth of Settle is enough, and so
	// it is for the first view of a node's second and further groups. If
	// nobody is gone, the group must be quiet for twice as long after 16 members have come, and
	// for three times as long after 32. Nodes that came into the fabric in the last second may
	// be about to join the group, so they count as having come. If there are at least 16 such
	// nodes, the group waits for them for that second. The group's coordinator applies its own
	// Settle, so give every member the same. Default [DefaultSettle].
	Settle time.Duration

	// Layout says how the indices are arranged. All members must have the same Layout, Mode and
	// PerZone, and either all or none must have Partitions. A member that disagrees with the
	// group is not admitted ([ErrMismatch]). Default [Contiguous].
	Layout Layout

	// Mode says what is guaranteed while indices, or partitions, move. A strict mode needs
	// OnRevoke or OnChange, because one of them must stop the work. Default [Default].
	Mode Mode

	// Partitions, if not 0, also divides the group's work into this many partitions, and gives
	// each to one member; see [Group.Partitions]. Layout must be Contiguous, and Mode applies to
	// the partitions. The number belongs to the group: a member with another number uses the
	// group's. There is one exception: if an active member asks for the group's number times a
	// power of two, say after an upgrade, the group takes the larger number. The owners of the keys
	// stay the same then. At most [MaxPartitions].
	Partitions int

	// FixedPartitions keeps the number of partitions from growing: an active member that asks for
	// another number than Partitions is not admitted ([ErrMismatch]). Set it if data is stored per
	// partition. The group uses the coordinator's setting, so set it on every member.
	FixedPartitions bool

	// Weight is how many partitions a worker of this member gets, relative to the workers of
	// other members. Default 1, at most [MaxWeight].
	Weight int

	// Zone is where the member is. If several members have the same claim to one more partition,
	// it goes to the zone that is furthest below its fair part. Zone may be any text of
	// at most 64 bytes.
	Zone string

	// PerZone gives each partition to one member in every zone, instead of one member in the
	// whole group. A group with members in three zones then has three owners of each partition,
	// and the loss of a zone changes nothing in the others. Every zone divides all partitions
	// among its own members, by weight and with the fewest moves, and has a MoveBudget of its
	// own. In a strict mode a partition has at most one holder in each zone. A zone without
	// members has no owners. PerZone needs Partitions. Every member but a passive one also needs
	// a Zone that follows the rules for the name in Group. All members must agree on PerZone, as
	// on Layout. See [Partitions.Owners].
	PerZone bool

	// MoveBudget is how many partitions one view may take from members to make their parts even.
	// The group uses the coordinator's MoveBudget. 0 means 5 % of the partitions, at least one;
	// a negative number means no limit. Partitions without an owner are given out at once. In
	// StrictEpoch, where each change stops everyone, all partitions move in one view.
	MoveBudget int

	// Rejoin is how long the member's place is kept after it has left or failed. If the PID
	// joins again within that time, it gets the same indices, and those of the other
	// members stay as they are. Until then nobody works on these indices. Use Rejoin for
	// rolling restarts. Default 0, at most [MaxRejoin].
	Rejoin time.Duration

	// Probation is the longest time for which a PID that comes and goes gets no indices when it
	// is back. It applies to a PID that failed three times in a row: it crashed or lost its
	// lease, but did not leave. Such a PID gets its indices only after it has been up for 1 s,
	// then 2, 4 and so on up to Probation. Its failures are forgotten a minute after it was
	// admitted, or when it leaves. During probation Join returns, First is -1, and
	// [Placed].Standing is [OnProbation]. A failure does not count if Rejoin kept the place. No
	// member is held back when nobody else can do the work (with PerZone, nobody else in its
	// zone). So the default, [DefaultProbation], costs a group no worker that it could rely on,
	// and saves all other members two changes for each crash. A negative value turns probation
	// off. The group uses the coordinator's Probation. At most [MaxProbation].
	Probation time.Duration

	// NotReady joins without indices, and adds no worker, until SetReady.
	NotReady bool

	// Grace is how long before the end of its lease a strict member gives up its indices, so
	// that the work has stopped when others may get them. At most a third of the node's lease.
	// The default is a fifth of the lease in strict modes; the mode Default ignores Grace.
	Grace time.Duration

	// OnRevoke is called before OnChange, with the indices, or partitions, that the member no
	// longer has. In strict modes nobody else gets them until OnRevoke and OnChange have
	// returned, or the member's lease has run out. ctx ends after RevokeTimeout. Even then
	// nobody else gets the indices: OnRevoke must still stop the work, and return. In a strict
	// mode, OnRevoke may get an index that OnAssign never got, because the member had it only
	// for a moment. OnRevoke, OnChange and OnAssign are called one at a time. They
	// may call any method of the Group but Leave and Drain.
	OnRevoke func(ctx context.Context, indices []int)

	// OnAssign is called after OnChange, with the indices, or partitions, that the member has
	// got. ctx is the group's. The first call may come before Join has returned the Group: if
	// OnAssign needs the Group, join with NotReady, and call SetReady then.
	OnAssign func(ctx context.Context, indices []int)

	// RevokeTimeout is how long the context of OnRevoke lasts. Default
	// [DefaultRevokeTimeout].
	RevokeTimeout time.Duration

	// OnChange is called with the member's share, one call at a time and in order: once before
	// Join or Static returns, then whenever the indices or Total differ from those of the call
	// before. A share that was replaced while a call was running is skipped, but the loss of an
	// index never is: First is -1 exactly once when the member leaves or loses its index. No
	// lock is held. OnChange should return when the work of the former share has stopped,
	// because Leave waits for it. It may call any method of the Group but Leave and Drain, which
	// return [ErrInCallback] there.
	//
	// If only partitions have moved, OnRevoke and OnAssign are called, and OnChange is not. But in
	// a strict mode without OnRevoke, OnChange is called then, too.
	OnChange func(Share)

	// Logger gets state changes and swallowed errors. Default: discard.
	Logger *slog.Logger
}

// withDefaults returns c with its defaults filled in, or an error that says what is wrong with
// c. It does not check the group's name, because Static needs none.
func (c Config) withDefaults() (Config, error) {
	workers, err := checkWorkers(c.Workers)
	if err != nil {
		return c, err
	}
	c.Workers = workers
	if c.Settle < 0 || c.Settle > MaxSettle {
		return c, &ConfigError{"Settle", fmt.Sprintf("%v is outside 0 to %v", c.Settle, MaxSettle)}
	}
	c.Settle = cmp.Or(c.Settle, DefaultSettle)
	if err := c.checkDivision(); err != nil {
		return c, err
	}
	c.Weight = cmp.Or(c.Weight, 1)
	c.RevokeTimeout = cmp.Or(c.RevokeTimeout, DefaultRevokeTimeout)
	c.Probation = cmp.Or(c.Probation, DefaultProbation)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c, nil
}

// checkDivision checks the fields that say how the work is divided.
func (c Config) checkDivision() error {
	outside := func(field string, v, low, high any) error {
		return &ConfigError{field, fmt.Sprintf("%v is outside %v to %v", v, low, high)}
	}
	switch {
	case c.Layout != Contiguous && c.Layout != Sticky:
		return &ConfigError{"Layout", fmt.Sprintf("%d is none", c.Layout)}
	case c.Mode < Default || c.Mode > StrictEpoch:
		return &ConfigError{"Mode", fmt.Sprintf("%d is none", c.Mode)}
	case c.Mode != Default && !c.Passive && c.OnRevoke == nil && c.OnChange == nil:
		return &ConfigError{"Mode", "a strict mode needs OnRevoke or OnChange, to stop the work"}
	case c.Mode != Default && c.Workers > MaxStrict:
		return outside("Workers", c.Workers, 0, fmt.Sprint(MaxStrict, " in a strict mode"))
	case c.Partitions < 0 || c.Partitions > MaxPartitions:
		return outside("Partitions", c.Partitions, 0, MaxPartitions)
	case c.Partitions > 0 && c.Layout != Contiguous:
		return &ConfigError{"Layout", "a group with partitions has contiguous indices"}
	case c.FixedPartitions && c.Partitions == 0:
		return &ConfigError{"FixedPartitions", "it is about Partitions, and there are none"}
	case c.PerZone && c.Partitions == 0:
		return &ConfigError{"PerZone", "it is about Partitions, and there are none"}
	case c.PerZone && c.Zone == "" && !c.Passive:
		return &ConfigError{"Zone", "PerZone needs one"}
	case c.PerZone && c.Zone != "" && token.Check("zone", c.Zone) != nil:
		return &ConfigError{"Zone", fmt.Sprintf("with PerZone it must be a name: %v", token.Check("zone", c.Zone))}
	case c.Weight < 0 || c.Weight > MaxWeight:
		return outside("Weight", c.Weight, 0, MaxWeight)
	case len(c.Zone) > token.MaxLen:
		return &ConfigError{"Zone", fmt.Sprintf("it has %d bytes, at most %d are allowed", len(c.Zone), token.MaxLen)}
	case c.Rejoin < 0 || c.Rejoin > MaxRejoin:
		return outside("Rejoin", c.Rejoin, 0, MaxRejoin)
	case c.Probation > MaxProbation:
		return outside("Probation", c.Probation, "anything negative", MaxProbation)
	case c.RevokeTimeout < 0:
		return &ConfigError{"RevokeTimeout", fmt.Sprintf("%v is negative", c.RevokeTimeout)}
	case c.Grace < 0:
		return &ConfigError{"Grace", fmt.Sprintf("%v is negative", c.Grace)}
	}
	return nil
}

// withLeaseDefaults fills in the defaults that depend on the node's lease.
func (c Config) withLeaseDefaults(lease time.Duration) (Config, error) {
	switch {
	case c.Mode == Default:
		c.Grace = 0
	case c.Grace > lease/3:
		return c, &ConfigError{"Grace", fmt.Sprintf("%v is more than a third of the lease, %v", c.Grace, lease)}
	default:
		c.Grace = cmp.Or(c.Grace, lease/5)
	}
	return c, nil
}

// kind returns how the member expects the group to divide its work.
func (c Config) kind() placement.Kind {
	return placement.Kind{Sticky: c.Layout == Sticky, Partitioned: c.Partitions > 0, PerZone: c.PerZone, Mode: placement.Mode(c.Mode)}
}

// hasCallbacks reports whether c has any callback.
func (c Config) hasCallbacks() bool {
	return c.OnChange != nil || c.OnRevoke != nil || c.OnAssign != nil
}

// moveBudget returns how many partitions may move in one view.
func (c Config) moveBudget(parts int) int {
	return cmp.Or(c.MoveBudget, max(1, parts/20))
}

func checkGroup(name string) error { return token.Check("group", name) }

// checkWorkers returns the number of indices that a caller's n stands for.
func checkWorkers(n int) (int, error) {
	if n < 0 || n > MaxWorkers {
		return 0, &ConfigError{"Workers", fmt.Sprintf("%d is outside 0 to %d", n, MaxWorkers)}
	}
	return cmp.Or(n, DefaultWorkers), nil
}
