package balance

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A passive node cannot join a group, but it can follow the group and send requests to the owners of keys.
func TestObserve(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nodeOn(t, s.Link(), "first")
		node := nodeOn(t, s.Link(), "observer", passive)
		if _, err := Join(t.Context(), node, Config{Group: "g", Passive: true}); !errors.Is(err, fabric.ErrPassive) || !strings.Contains(err.Error(), "Observe") {
			t.Errorf("Join: %v, want ErrPassive and a hint at Observe", err)
		}
		g := natstest.Must(Observe(t.Context(), node, Config{Group: "g"}))(t)
		if len(g.Members()) != 0 || g.Share().First != -1 {
			t.Errorf("before anybody has joined: %v, %v", g.Members(), g.Share())
		}
		changes := recordChanges(t, g)
		a := joinGroup(t, s, "a", Config{Mode: StrictIndex, Partitions: 1, OnRequest: replyNothing})
		changes.expectNext("join a")
		b := joinGroup(t, s, "b", Config{Mode: StrictIndex, Partitions: 1, OnRequest: replyNothing})
		changes.expectNext("join b")
		for _, owner := range []*testMember{a, b} {
			if answer, err := g.Request(t.Context(), "k", nil); err != nil || answer.From != owner.node.PID() {
				t.Errorf("%+v, %v, want a reply from %s", answer, err, owner.node.PID())
			}
			if got := len(owner.Members()); got != len(g.Members()) {
				t.Errorf("the observer sees %v, and the owner %d members", g.Members(), got)
			}
			leaveFabric(t, owner.node)
			time.Sleep(time.Second)
		}
		if err := g.SetWorkers(t.Context(), 1); !errors.Is(err, ErrConfig) {
			t.Errorf("SetWorkers: %v, want ErrConfig", err)
		}
		natstest.Check(t, g.Leave(t.Context()))

		g = natstest.Must(Observe(t.Context(), node, Config{Group: "g"}))(t)
		leaveFabric(t, node)
		<-g.Context().Done()
		if err := context.Cause(g.Context()); !errors.Is(err, fabric.ErrClosed) {
			t.Errorf("after the node has left: %v, want fabric.ErrClosed", err)
		}
	})
}

// Nobody updates the view when the last member leaves, but an observer still learns of it.
func TestObserveTheLastMemberLeave(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := joinGroup(t, s, "a", Config{})
		changes := recordChanges(t, natstest.Must(Observe(t.Context(), nodeOn(t, s.Link(), "observer", passive), Config{Group: "g"}))(t))
		changes.expectNext("join a")
		leaveGroup(t, a) // its node stays in the fabric
		changes.expectNext("leave a")
	})
}

func TestObserveBesideTheCoordinator(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startRun(t, s, "a", Config{}, untilCanceled)
		observer := natstest.Must(Observe(t.Context(), a.node, Config{Group: "g"}))(t)
		startRun(t, s, "b", Config{}, untilCanceled)
		if got := observer.Members(); len(got) != 2 {
			t.Errorf("a second after a join, the observer has the members %v, want two", got)
		}
	})
}

// A command that runs in a member's pod inherits its PID. That member also coordinates the group.
func TestPassiveNodeWithAMembersPID(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := Config{Partitions: 2, Mode: StrictIndex}
		cfg.OnRequest = func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil }
		joinGroup(t, s, "a", cfg)
		joinGroup(t, s, "b", cfg)
		command := nodeOn(t, s.Link(), "a", passive)
		g := natstest.Must(Observe(t.Context(), command, Config{Group: "g"}))(t)
		checkOwner := func(when string, want fabric.PID) {
			t.Helper()
			reply := natstest.Must(g.Request(within(t, time.Second), "a", nil))(t) // in partition 0
			if reply.From != want {
				t.Errorf("%s: the reply is from %s, want %s", when, reply.From, want)
			}
		}

		checkOwner("at first", "a")
		natstest.Check(t, Evict(within(t, time.Second), command, "g", "a", nil))
		checkOwner("after a was evicted", "b")
		natstest.Check(t, Restore(within(t, time.Second), command, "g", "a"))
		natstest.Check(t, Evict(within(t, time.Second), command, "g", "b", nil))
		checkOwner("after b was evicted", "a")
	})
}

// All members stop, and the servers come back with old copies of their stores. Only the observer
// has seen the later views, so nobody raises the tokens of the next ones.
func TestObserverFollowsARollback(t *testing.T) {
	natstest.Medium(t)
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		checkObserverFollowsARollback(t, joinOneServer(t, s), s.StoreDir(), func(whileDown func()) {
			s.Stop()
			whileDown()
			s.Start()
		})
	})

	t.Run("three servers", func(t *testing.T) {
		natstest.FakeTime(t, func(t *testing.T) {
			stores := t.TempDir()
			c := memcluster.Start(t, func(o *server.Options) { o.StoreDir = filepath.Join(stores, o.ServerName) })
			checkObserverFollowsARollback(t, joinThreeServers(t, c), stores, func(whileDown func()) {
				for i := range memcluster.Size {
					c.Stop(i)
				}
				whileDown()
				for i := range memcluster.Size {
					c.Start(i)
				}
				c.AwaitReady()
			})
		})
	})
}

// checkObserverFollowsARollback needs the directory of all stores, and a restart of all servers.
func checkObserverFollowsARollback(t *testing.T, join joinFunc, stores string, restart func(whileDown func())) {
	leaveFabric(t, join.group(t, "first", Config{}).node)
	old := t.TempDir()
	restart(func() { natstest.Check(t, os.CopyFS(old, os.DirFS(stores))) })

	node, _ := join("observer", passive)
	g := observeFrom(t, node, "g")
	for i := range 5 {
		leaveFabric(t, join.group(t, fmt.Sprint("lost-", i), Config{}).node)
	}
	last := join.group(t, "last", Config{})
	time.Sleep(time.Second)
	restart(func() {
		last.link.Sever()
		natstest.Check(t, os.RemoveAll(stores))
		natstest.Check(t, os.CopyFS(stores, os.DirFS(old)))
	})

	next := join.group(t, "next", Config{})
	staleWindow := next.member.host.Session.Bucket().StaleWindow()
	time.Sleep(staleWindow + 30*time.Second) // an older view is believed only after that window

	if got := g.Members(); len(got) != 1 || got[0].PID != "next" {
		t.Errorf("the observer sees the group's members %v, want next", got)
	}
	if got := node.View().Members; len(got) != 1 || got[0].PID != "next" {
		t.Errorf("the observer sees the fabric's members %v, want next", got)
	}
}
