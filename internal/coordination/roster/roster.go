package roster

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/latest"
	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Signals carries announcements between the nodes of a fabric.
type Signals interface {
	Signal(kind string, data []byte) error
	OnSignal(kind string, f func(from string, data []byte)) (stop func(), err error)
}

// A MemberSource tells a coordinator who the members are. It runs until ctx ends, and calls report with its
// first result and after each change. before is the view that the coordinator starts from.
type MemberSource func(ctx context.Context, before *View, report func(Membership)) error

// A Membership is one result of a [MemberSource]. It must not be modified after it was reported.
type Membership struct {
	// Members has the current members, in any order.
	Members []*Member
	// Ended says how a former member departed.
	Ended func(*Member) Departure
	// Expected is how many further members will probably join before ExpectedBy.
	Expected   int
	ExpectedBy time.Time
	// Suspects has the incarnations of the members that may have failed. They are announced, but remain
	// members.
	Suspects map[string]uint64
	// Plan, if set, fills in what does not follow from the members alone. next is the view after before,
	// and has copies of Members that Plan may change. Plan must do no I/O, and must reach a fixed point
	// when it is applied to its own results. soon means that next continues a handover, and need not wait
	// for the quiet time.
	Plan func(before, next *View) (soon bool)
}

// Config describes one roster.
type Config struct {
	Name    string         // "members", "g.<group>"
	Session *lease.Session // may be nil without a Source
	Bucket  *kv.Bucket     // needed only without a Session
	Signals Signals
	Source  MemberSource // nil if this node only follows the roster
	Quiet   time.Duration
	Ceiling time.Duration
	// StartIdle debounces the first view that this node writes as if the roster had been idle before.
	StartIdle bool
	Logger    *slog.Logger

	// Probe, Poll and Evidence are set for the roster of the fabric. They let an absent coordinator be
	// replaced before its lease has expired. Probe must be cheap, because every joining node calls it. Poll
	// sends the same probe without waiting, and a "no responders" reply goes to [Evidence.Missed].
	Probe    Probe
	Poll     func(pid string)
	Evidence *Evidence
	// Members is the roster of the fabric's members, if this one is a group's. The group uses its Probe and Evidence.
	Members *Roster
}

// Times of the protocol.
const (
	DefaultQuiet   = 50 * time.Millisecond
	DefaultCeiling = time.Second
	// beaconInterval is how often the coordinator announces the current epoch. In a large idle roster it
	// does so less often: see idleBeaconInterval.
	beaconInterval          = 5 * time.Second
	beaconIntervalPerMember = 10 * time.Millisecond
	maxBeaconInterval       = 20 * time.Second
	// maxStandbys is how many of the oldest members wait for the coordinator's claim, so that a failover
	// does not cause a thousand writes. All members wait if there are at most smallRosterSize, or if the
	// oldest have had time to take over and still no beacon has arrived.
	maxStandbys     = 8
	smallRosterSize = 32
)

// A Roster follows a list of members, and coordinates it while this node holds the claim.
type Roster struct {
	cfg              Config
	bucket           *kv.Bucket
	key              string
	signalKind       string
	coordinatorClaim *lease.Claim
	view             latest.Value[*View]
	advancedAt       latest.Value[time.Time] // when view was last replaced by a newer one
	cancel           context.CancelFunc
	wg               sync.WaitGroup
	unsub            func()

	announcements chan *announcement // capacity 64: if it is full, the follower reads the view instead
	readRequests  wake.Signal        // makes follow read the view
	olderViewSeen wake.Signal        // makes followRollbacks check the stored view

	mu      sync.Mutex // guards the fields below
	standby standbyState
	err     error // set while the view's record is foreign
}

// Start follows the roster until Close is called. If cfg has a Source, this node may also coordinate it.
func Start(ctx context.Context, cfg Config) (*Roster, error) {
	if cfg.Session != nil {
		cfg.Bucket = cfg.Session.Bucket()
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r := &Roster{
		cfg: cfg, bucket: cfg.Bucket, key: bucketkey.View(cfg.Name), signalKind: "view-" + strings.ReplaceAll(cfg.Name, ".", "-"),
		cancel: cancel, announcements: make(chan *announcement, 64), readRequests: wake.NewSignal(),
		olderViewSeen: wake.NewSignal(),
	}
	r.view.Store(&View{Key: r.key})
	unsub, err := cfg.Signals.OnSignal(r.signalKind, r.onAnnouncement)
	if err != nil {
		cancel()
		return nil, err
	}
	r.localRosters().Store(r, nil)
	r.unsub = func() {
		unsub()
		r.localRosters().Delete(r)
	}
	r.wg.Go(func() { r.follow(ctx) })
	if cfg.Source == nil {
		r.wg.Go(func() { r.followRollbacks(ctx) })
	}
	if cfg.Source != nil && cfg.Session.Candidate() {
		r.coordinatorClaim = cfg.Session.Claim(bucketkey.RosterClaim(cfg.Name))
		exit := cfg.Session.Enter()
		r.wg.Go(func() { defer exit(); r.candidateLoop(ctx) })
		if cfg.Name == bucketkey.MembersRoster { // the groups follow the fabric's view
			r.wg.Go(func() { r.standInLoop(ctx) })
		}
	} else if cfg.Source != nil && r.fabricRoster().cfg.Probe != nil {
		r.wg.Go(func() { r.reportAbsentCoordinator(ctx) })
	}
	return r, nil
}

// Close ends following and coordinating, and waits until both have ended.
func (r *Roster) Close() {
	r.cancel()
	r.unsub()
	r.wg.Wait()
}

// View returns the newest view, and a channel that is closed when there is a newer one.
func (r *Roster) View() (*View, <-chan struct{}) { return r.view.Load() }

// requestRead makes follow read the view.
func (r *Roster) requestRead() { r.readRequests.Set() }

// clearReadRequests discards a pending requestRead.
func (r *Roster) clearReadRequests() {
	select {
	case <-r.readRequests:
	default:
	}
}

// Await returns when ok accepts a view or returns an error. ok is called for each new view, and also when
// the channel that it returned is closed.
func (r *Roster) Await(ctx context.Context, ok func(*View) (bool, <-chan struct{}, error)) error {
	for {
		v, changed := r.view.Load()
		accepted, again, err := ok(v)
		if accepted || err != nil {
			return err
		}
		r.mu.Lock()
		err = r.err
		r.mu.Unlock()
		if err != nil {
			return err
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// localRosters has as its keys the open rosters of this node with the name of r. A node that both
// joins and observes a group has two.
func (r *Roster) localRosters() *sync.Map {
	if r.cfg.Session == nil { // a passive node, which never coordinates
		return new(sync.Map)
	}
	rosters, _ := r.cfg.Session.Shared("rosters "+r.cfg.Name, func() (*sync.Map, error) { return new(sync.Map), nil })
	return rosters
}
