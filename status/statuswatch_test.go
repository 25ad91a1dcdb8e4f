package status_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/ops/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

// texts are the events of the past, as sentences.
func texts(h statuswatch.History) string {
	var all []string
	for _, e := range h.Events {
		all = append(all, e.Text)
	}
	return strings.Join(all, "; ")
}

// A watcher begins with the first viewer, remembers an hour, and ends an hour after the last one. All
// sleeps are in fake time.
func TestWatcher(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s.Link(), "a"), join(t, s.Link(), "b")
		lead(t, a, "billing")
		w := statuswatch.Start(t.Context(), statuswatch.Config{Fabric: status.Config{Node: b}})
		defer w.Close()
		time.Sleep(time.Minute)
		if now, _ := w.Current(); now.Fabric != nil {
			t.Error("the fabric is read though nobody looks")
		}

		leave := w.AddViewer()
		time.Sleep(10 * time.Second)
		now, _ := w.Current()
		if now.Detail != statuswatch.WithVitals || now.Fabric == nil || len(now.Fabric.Members) != 2 {
			t.Fatalf("a viewer sees %+v", now)
		}
		before := now.Fabric.Time
		inside.Host(a).Messages.Close()
		lead(t, b, "billing")
		time.Sleep(10 * time.Second)
		past, _ := w.History()
		if got := texts(past); !strings.Contains(got, "a failed: ") || !strings.Contains(got, "b leads billing, term 2") {
			t.Errorf("the past is %q", got)
		}
		for moment, leader := range map[time.Time]fabric.PID{before: "a", time.Now(): "b"} {
			then, err := w.At(t.Context(), moment)
			if err != nil || then.Elections[0].PID != leader {
				t.Errorf("at %v: %+v, %v, want %s to lead", moment, then, err, leader)
			}
		}
		if _, err := w.At(t.Context(), before.Add(-2*statuswatch.Window)); !errors.Is(err, status.ErrNoHistory) {
			t.Errorf("two hours before: %v", err)
		}

		leave()
		time.Sleep(time.Minute)
		if now, _ := w.Current(); now.Detail != statuswatch.RecordsOnly && !past.Recorded {
			t.Errorf("a minute after the last viewer the effort is %v, and nobody else remembers", now.Detail)
		}
		time.Sleep(statuswatch.Window)
		if now, _ := w.Current(); now.Fabric != nil {
			t.Error("the fabric is read though nobody has looked for an hour")
		}
	})
}

// While servers start, the history stream does not reply. A viewer sees what happened meanwhile as soon as it replies again. If
// somebody deletes the stream, the watcher keeps the events in memory.
func TestHistoryStreamUnavailable(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s.Link(), "a")
		time.Sleep(time.Second) // the recorder is made in the background
		w := statuswatch.Start(t.Context(), statuswatch.Config{Fabric: status.Config{Node: a}})
		defer w.Close()
		defer w.AddViewer()()
		time.Sleep(5 * time.Second)
		if past, _ := w.History(); !past.Recorded {
			t.Fatal("the fabric has no recorder")
		}
		seen := func(pid fabric.PID, within time.Duration) {
			t.Helper()
			join(t, s.Link(), pid)
			time.Sleep(within)
			if past, _ := w.History(); !strings.Contains(texts(past), string(pid)+" joined") {
				t.Errorf("%v later, the past is %q: %s is missing", within, texts(past), pid)
			}
		}
		answer := s.Leaderless("fab_shop_production_history", "$JS.API.DIRECT.GET.fab_shop_production_history")
		time.Sleep(10 * time.Second)
		answer()
		seen("b", 5*time.Second)
		natstest.Must(s.Connect().Request("$JS.API.STREAM.DELETE.fab_shop_production_history", nil, time.Second))(t)
		time.Sleep(2 * time.Minute)
		seen("c", 5*time.Second)
	})
}

// The watcher keeps its last snapshot while NATS is unavailable.
func TestWatcherWithoutNATS(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		node := join(t, link, "a")
		w := statuswatch.Start(t.Context(), statuswatch.Config{Fabric: status.Config{Node: node}, Always: true})
		defer w.Close()
		time.Sleep(5 * time.Second)
		link.Cut()
		time.Sleep(20 * time.Second)
		now, _ := w.Current()
		if now.Outage == nil || now.Fabric == nil || time.Since(now.Outage.Since) < 10*time.Second {
			t.Errorf("without NATS: %+v", now)
		}
		link.Heal()
		time.Sleep(20 * time.Second)
		if now, _ := w.Current(); now.Outage != nil || now.Fabric == nil {
			t.Errorf("NATS is back: %+v", now)
		}
	})
}

func TestWatcherWithoutViewersShowsThePast(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		lead(t, join(t, s.Link(), "a"), "billing")
		time.Sleep(5 * time.Second)
		recorded := time.Now()
		time.Sleep(time.Second)

		link := s.Link()
		cfg := status.Config{Conn: s.Connect(link.Options()...), Cluster: "shop"}
		paused := statuswatch.Start(t.Context(), statuswatch.Config{Fabric: cfg})
		defer paused.Close()
		running := statuswatch.Start(t.Context(), statuswatch.Config{Fabric: cfg, Always: true})
		defer running.Close()
		time.Sleep(time.Second)

		for name, w := range map[string]*statuswatch.Watcher{"paused": paused, "running": running} {
			if f, err := w.At(t.Context(), recorded); err != nil || f.Member("a") == nil {
				t.Errorf("%s, before its start: got %s, %v, want the member a", name, text(t, f), err)
			}
			if _, err := w.At(t.Context(), recorded.Add(-time.Hour)); !errors.Is(err, status.ErrNoHistory) {
				t.Errorf("%s, before the fabric: got %v, want ErrNoHistory", name, err)
			}
		}

		link.Cut()
		cut := time.Now()
		if _, err := running.At(t.Context(), cut); err != nil || time.Since(cut) > 0 {
			t.Errorf("from memory in an outage: got %v after %v, want a snapshot at once", err, time.Since(cut))
		}
		if _, err := running.At(t.Context(), recorded); err == nil || errors.Is(err, status.ErrNoHistory) {
			t.Errorf("from the recorder in an outage: got %v, want the error of the outage", err)
		}
	})
}
