package live

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func join(t *testing.T, s *natstest.Server, pid fabric.PID) (*fabric.Node, *nats.Conn) {
	t.Helper()
	nc := s.Connect()
	node, err := fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: pid, Conn: nc})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
	return node, nc
}

func lead(t *testing.T, n *fabric.Node) {
	t.Helper()
	e, err := election.New(n, election.Config{Name: "billing"})
	if err == nil {
		_, err = e.Campaign(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// texts are the events of the past, as sentences.
func texts(h Past) string {
	var all []string
	for _, e := range h.Events {
		all = append(all, e.Text)
	}
	return strings.Join(all, "; ")
}

// A watcher begins with the first viewer, remembers an hour, and ends an hour after the last one. All
// sleeps are in fake time.
func TestWatcher(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc := join(t, s, "a")
		b, _ := join(t, s, "b")
		lead(t, a)
		w := Start(t.Context(), Config{Fabric: status.Config{Node: b}})
		defer w.Close()
		time.Sleep(time.Minute)
		if now, _ := w.Now(); now.Fabric != nil {
			t.Error("the fabric is read though nobody looks")
		}

		leave := w.Enter()
		time.Sleep(10 * time.Second)
		now, _ := w.Now()
		if now.Effort != Looks || now.Fabric == nil || len(now.Fabric.Members) != 2 {
			t.Fatalf("a viewer sees %+v", now)
		}
		before := now.Fabric.Time
		nc.Close()
		lead(t, b)
		time.Sleep(10 * time.Second)
		past, _ := w.Past()
		if got := texts(past); !strings.Contains(got, "a failed: ") || !strings.Contains(got, "b leads billing, term 2") {
			t.Errorf("the past is %q", got)
		}
		for moment, leader := range map[time.Time]fabric.PID{before: "a", time.Now(): "b"} {
			then, err := w.At(t.Context(), moment)
			if err != nil || then.Elections[0].PID != leader {
				t.Errorf("at %v: %+v, %v, want %s to lead", moment, then, err, leader)
			}
		}
		if _, err := w.At(t.Context(), before.Add(-2*Hour)); !errors.Is(err, status.ErrNoHistory) {
			t.Errorf("two hours before: %v", err)
		}

		leave()
		time.Sleep(time.Minute)
		if now, _ := w.Now(); now.Effort != Glances && !past.Recorded {
			t.Errorf("a minute after the last viewer the effort is %v, and nobody else remembers", now.Effort)
		}
		time.Sleep(Hour)
		if now, _ := w.Now(); now.Fabric != nil {
			t.Error("the fabric is read though nobody has looked for an hour")
		}
	})
}

// While servers start, nobody answers for the recorder. A viewer sees what happened meanwhile as soon as it answers
// again. If somebody deletes the recorder, the watcher remembers by itself.
func TestRecorderAway(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _ := join(t, s, "a")
		time.Sleep(time.Second) // the recorder is made in the background
		w := Start(t.Context(), Config{Fabric: status.Config{Node: a}})
		defer w.Close()
		defer w.Enter()()
		time.Sleep(5 * time.Second)
		if past, _ := w.Past(); !past.Recorded {
			t.Fatal("the fabric has no recorder")
		}
		seen := func(pid fabric.PID, within time.Duration) {
			t.Helper()
			join(t, s, pid)
			time.Sleep(within)
			if past, _ := w.Past(); !strings.Contains(texts(past), string(pid)+" joined") {
				t.Errorf("%v later, the past is %q: %s is missing", within, texts(past), pid)
			}
		}
		answer := s.Leaderless("fab_shop_production_history", "$JS.API.DIRECT.GET.fab_shop_production_history")
		time.Sleep(10 * time.Second)
		answer()
		seen("b", 5*time.Second)
		if _, err := s.Connect().Request("$JS.API.STREAM.DELETE.fab_shop_production_history", nil, time.Second); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		seen("c", 5*time.Second)
	})
}

// While NATS is away, the last snapshot stays.
func TestAway(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		node, err := fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: "a", NATS: append(natstest.FastOptions(), nats.InProcessServer(link))})
		if err != nil {
			t.Fatal(err)
		}
		defer node.Leave(context.WithoutCancel(t.Context()))
		w := Start(t.Context(), Config{Fabric: status.Config{Node: node}, Always: true})
		defer w.Close()
		time.Sleep(5 * time.Second)
		link.Cut()
		time.Sleep(20 * time.Second)
		now, _ := w.Now()
		if now.Away == nil || now.Fabric == nil || time.Since(now.Away.Since) < 10*time.Second {
			t.Errorf("without NATS: %+v", now)
		}
		link.Heal()
		time.Sleep(20 * time.Second)
		if now, _ := w.Now(); now.Away != nil || now.Fabric == nil {
			t.Errorf("NATS is back: %+v", now)
		}
	})
}
