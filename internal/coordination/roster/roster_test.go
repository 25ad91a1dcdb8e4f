package roster_test

import (
	"context"
	"encoding/json"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/latest"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const ttl = 5 * time.Second

// A signalBus delivers signals to every node but the sender, unless it is muted.
type signalBus struct {
	mu       sync.Mutex // guards the fields below
	handlers map[int]func(from string, data []byte)
	next     int
	muted    bool
	dead     string // PID that is not heard any more
}

func newSignalBus() *signalBus { return &signalBus{handlers: map[int]func(string, []byte){}} }

func (h *signalBus) mute(muted bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.muted = muted
}

// A busClient is one node's connection to a signalBus.
type busClient struct {
	h   *signalBus
	id  int
	pid string
}

func (s *busClient) Signal(_ string, data []byte) error {
	s.h.mu.Lock()
	defer s.h.mu.Unlock()
	for id, f := range s.h.handlers {
		if id != s.id && !s.h.muted && s.pid != s.h.dead {
			go f(s.pid, data)
		}
	}
	return nil
}

func (s *busClient) OnSignal(_ string, f func(from string, data []byte)) (func(), error) {
	s.h.mu.Lock()
	defer s.h.mu.Unlock()
	s.h.next++
	s.id = s.h.next
	s.h.handlers[s.id] = f
	return func() {
		s.h.mu.Lock()
		defer s.h.mu.Unlock()
		delete(s.h.handlers, s.id)
	}, nil
}

// A testNode is one node of the roster x.
type testNode struct {
	*roster.Roster
	session *lease.Session
	nc      *nats.Conn
	link    *natstest.Link
	wants   *latest.Value[[]*roster.Member] // the members that its tracker reports
	sign    roster.Sign                     // by which all departed
	domain  string                          // of its bucket
	lease   time.Duration
	plan    func(before, next *roster.View) (soon bool)
	probe   roster.Probe

	writesPages bool // it splits a long view into pages, as real nodes do
}

func startNode(t *testing.T, s *natstest.Server, h *signalBus, pid string, coordinates bool, tune ...func(*testNode)) *testNode {
	t.Helper()
	p := &testNode{lease: ttl, link: s.Link(), wants: new(latest.Value[[]*roster.Member])}
	for _, f := range tune {
		f(p)
	}
	p.nc = s.Connect(append(p.link.Options(), nats.ReconnectBufSize(-1))...)
	ctx, logger := natstest.Within(t, time.Minute), natstest.Logger(t, pid)
	var pageWriter string
	if p.writesPages {
		pageWriter = pid
	}
	b := kv.New(p.nc, kv.Config{
		Name: "fab_test_production", Feed: "fab.test.production.kv", Replicas: 1, Lease: p.lease, Domain: p.domain, PID: pageWriter,
		Alone: func(context.Context) (bool, error) { return true, nil }, Logger: logger,
	})
	natstest.Check(t, b.Open(ctx))
	p.session = natstest.Must(lease.Start(ctx, b, lease.Config{PID: pid, Lease: p.lease, Logger: logger}))(t)
	cfg := roster.Config{
		Name: "x", Session: p.session, Signals: &busClient{h: h, pid: pid},
		Quiet: 50 * time.Millisecond, Ceiling: time.Second, Logger: logger,
	}
	if p.probe != nil {
		cfg.Probe, cfg.Evidence = p.probe, roster.NewEvidence(&busClient{h: h, pid: pid}, logger)
		cfg.Poll = cfg.Evidence.Missed // so the probe decides
	}
	if coordinates {
		cfg.Source = func(ctx context.Context, _ *roster.View, report func(roster.Membership)) error {
			for {
				list, changed := p.wants.Load()
				if list != nil {
					report(roster.Membership{Members: list, Plan: p.plan, Ended: func(m *roster.Member) roster.Departure {
						return roster.Departure{PID: m.PID, Inc: m.Inc, Failed: true, By: p.sign}
					}})
				}
				select {
				case <-changed:
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
		}
	}
	p.Roster = natstest.Must(roster.Start(t.Context(), cfg))(t)
	t.Cleanup(func() {
		p.session.Leave(natstest.Within(t, time.Second)) // fails over a link that is cut
		p.Close()
	})
	return p
}

func named(pids ...string) (list []*roster.Member) {
	for i, p := range pids {
		list = append(list, &roster.Member{PID: p, Inc: uint64(i + 1)})
	}
	return list
}

// awaitMembers waits until p has a view with n members.
func (p *testNode) awaitMembers(t *testing.T, n int) *roster.View {
	t.Helper()
	ctx := natstest.Within(t, time.Minute)
	for {
		v, changed := p.View()
		if len(v.Members) == n {
			return v
		}
		select {
		case <-changed:
		case <-ctx.Done():
			t.Fatalf("view %+v, want %d members", v, n)
		}
	}
}

func stored(t *testing.T, p *testNode) (*roster.View, uint64) {
	t.Helper()
	e := natstest.Must(p.session.Bucket().Get(t.Context(), "v.x"))(t)
	v := new(roster.View)
	natstest.Check(t, json.Unmarshal(e.Value, v))
	return v, e.Rev
}

func TestViewsFollowEachOther(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false)
		for i, pids := range [][]string{{"a"}, {"a", "b"}, {"a", "b", "c"}, {"b"}} {
			a.wants.Store(named(pids...))
			for _, p := range []*testNode{a, b} {
				if v := p.awaitMembers(t, len(pids)); v.Epoch != uint64(i+1) {
					t.Errorf("epoch %d with %v, want %d", v.Epoch, pids, i+1)
				}
			}
		}
	})
}

// A follower that hears no announcement reads the view after a while. One that misses some of them reads it
// after the next.
func TestMissedAnnouncements(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false)
		a.wants.Store(named("a"))
		b.awaitMembers(t, 1)
		h.mute(true)
		a.wants.Store(named("a", "b"))
		began := time.Now()
		b.awaitMembers(t, 2)
		if took := time.Since(began); took > 16*time.Second {
			t.Errorf("read after %v without a word, want three beacons of 5 s", took)
		}
		a.wants.Store(named("a", "b", "c"))
		a.awaitMembers(t, 3)
		h.mute(false)
		a.wants.Store(named("a"))
		began = time.Now()
		b.awaitMembers(t, 1)
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("read %v after a gap, want at once", took)
		}
	})
}

// A view with a higher token comes from a later coordinator. A coordinator that finds such a view steps
// down, and the next one has a higher token still.
func TestCoordinatorStepsDownBeforeAHigherToken(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a := startNode(t, s, h, "a", true)
		a.wants.Store(named("a"))
		before := a.awaitMembers(t, 1)
		v, rev := stored(t, a)
		v.Epoch, v.Token, v.PID, v.Members = v.Epoch+1, v.Token+1, "other", named("a", "z")
		value := natstest.Must(json.Marshal(v))(t)
		natstest.Must(a.session.Bucket().Put(t.Context(), kv.Write{Key: "v.x", Value: value, GuardRev: rev}))(t)
		a.wants.Store(named("a", "b", "c"))
		after := a.awaitMembers(t, 3)
		if after.Token <= v.Token || after.Epoch <= v.Epoch {
			t.Errorf("epoch %d, token %d written over epoch %d, token %d by the coordinator with token %d",
				after.Epoch, after.Token, v.Epoch, v.Token, before.Token)
		}
	})
}

// Close ends a coordinator while its session lives; another goes on.
func TestCloseEndsACoordinator(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a := startNode(t, s, h, "a", true)
		a.wants.Store(named("a", "b"))
		a.awaitMembers(t, 2) // it coordinates, not b
		b := startNode(t, s, h, "b", true)
		b.awaitMembers(t, 2)
		began := time.Now()
		a.Close()
		if took := time.Since(began); took > time.Second {
			t.Errorf("Close took %v", took)
		}
		b.wants.Store(named("b"))
		b.awaitMembers(t, 1)
		if took := time.Since(began); took > 2*time.Second { // it is no member itself, and waits for one that is
			t.Errorf("b coordinates after %v, want a ceiling and a half", took)
		}
		if st, _ := a.session.State(); st.Hold == nil {
			t.Error("a's session ended with its roster")
		}
	})
}

func TestGarbageAnnouncements(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false)
		a.wants.Store(named("a"))
		b.awaitMembers(t, 1)
		stranger := &busClient{h: h, pid: "c"}
		for _, text := range []string{"", "x", "{}", "\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", `{"epoch":99,"prev":1}`} {
			stranger.Signal("view-x", []byte(text))
		}
		time.Sleep(time.Minute)
		a.wants.Store(named("a", "b"))
		if v := b.awaitMembers(t, 2); v.Epoch != 2 {
			t.Errorf("epoch %d, want 2", v.Epoch)
		}
	})
}

// Members that failed by evidence were asked for long enough, so a group does not wait once more. The
// fabric's members wait, because others may fail at the same moment. A group waits, too, for members that
// have left, and for changes that come together with a failure.
func TestGroupDoesNotDebounceConfirmedFailures(t *testing.T) {
	plan := func(_, _ *roster.View) bool { return false }
	for _, c := range []struct {
		name  string
		tune  func(*testNode)
		after []*roster.Member
		waits bool
	}{
		{"failed", func(p *testNode) { p.plan, p.sign = plan, roster.Closed }, named("a", "b"), false},
		{"failed, of the members", func(p *testNode) { p.sign = roster.Closed }, named("a", "b"), true},
		{"left", func(p *testNode) { p.plan = plan }, named("a", "b"), true},
		{"failed, another came", func(p *testNode) { p.plan, p.sign = plan, roster.Closed }, append(named("a"), &roster.Member{PID: "d", Inc: 9}), true},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			a := startNode(t, s, newSignalBus(), "a", true, c.tune)
			a.wants.Store(named("a", "b", "c"))
			a.awaitMembers(t, 3)
			<-time.After(3 * time.Second) // a calm
			began := time.Now()
			a.wants.Store(c.after)
			a.awaitMembers(t, 2)
			if took := time.Since(began); took > 0 != c.waits {
				t.Errorf("the view came after %v, waited: want %v", took, c.waits)
			}
		})
	}
}

// After a calm time, a change waits for only a tenth of the quiet time, even if its cause is counted twice.
// If more changes will come, it waits for the whole quiet time.
func TestFirstChangeAfterAQuietTimeIsFast(t *testing.T) {
	for name, c := range map[string]struct {
		again []*roster.Member
		most  time.Duration
	}{
		"counted twice": {named("a", "b"), 6 * time.Millisecond},
		"more comes":    {named("a"), time.Second},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a := startNode(t, s, newSignalBus(), "a", true)
			a.wants.Store(named("a", "b", "c"))
			a.awaitMembers(t, 3)
			<-time.After(3 * time.Second)
			began := time.Now()
			a.wants.Store(named("a", "b"))
			<-time.After(2 * time.Millisecond)
			a.wants.Store(c.again)
			a.awaitMembers(t, len(c.again))
			if took := time.Since(began); took > c.most || len(c.again) == 1 && took < 50*time.Millisecond {
				t.Errorf("the view came after %v", took)
			}
		})
	}
}
