package fabric_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// gatherChanges gathers what a new reader of n.Changes is told. The function returns what has come since its last call.
func gatherChanges(n *fabric.Node) (take func() []fabric.Change) {
	var mu sync.Mutex // guards told
	var told []fabric.Change
	go func() {
		for c, err := range n.Changes(context.Background()) {
			if err != nil {
				return
			}
			mu.Lock()
			told = append(told, c)
			mu.Unlock()
		}
	}()
	return func() (all []fabric.Change) {
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		all, told = told, nil
		return all
	}
}

// formatChanges returns the kinds and the PIDs of changes as a text.
func formatChanges(changes []fabric.Change) string {
	var lines []string
	for _, c := range changes {
		lines = append(lines, fmt.Sprint(c.Kind, " ", c.Member.PID))
	}
	return fmt.Sprint(lines)
}

// TestPassiveWatchesADeadFabric: who is over is seen neither to come nor to go, however
// often the view is read again; who comes then is seen.
func TestPassiveWatchesADeadFabric(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a")
		b, lb := joinLink(t, s, "b")
		await(t, a, "a", "b")
		await(t, b, "a", "b")
		crash(a, la)
		crash(b, lb)
		time.Sleep(2*ttl + time.Second)
		p, link := joinLink(t, s, "p", passive)
		told := gatherChanges(p)
		if got, want := formatChanges(told()), fmt.Sprintf("[%v ]", fabric.Synced); got != want {
			t.Errorf("told %v at first, want %v", got, want)
		}
		time.Sleep(2 * time.Minute)
		if got := formatChanges(told()); got != "[]" {
			t.Errorf("told %v of a dead fabric", got)
		}
		for range 5 {
			link.Sever()
			time.Sleep(time.Second)
			link.Heal()
			for range 300 {
				time.Sleep(10 * time.Millisecond)
				if n := len(p.View().Members); n != 0 {
					t.Fatalf("%d members after a reconnect, want none", n)
				}
			}
			time.Sleep(30 * time.Second)
			if got := formatChanges(told()); got != "[]" {
				t.Errorf("got the changes %v after a reconnect to a fabric without members, want none", got)
			}
		}
		join(t, s, "c")
		await(t, p, "c") // whose first views have a and b until it has ended them
	})
}

// TestPassiveSeesMembersComeBack: members that were cut off for long are seen to have failed
// once, and to be there again when they are heard.
func TestPassiveSeesMembersComeBack(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a")
		b, lb := joinLink(t, s, "b")
		await(t, a, "a", "b")
		await(t, b, "a", "b")
		p := join(t, s, "p", passive)
		told := gatherChanges(p)
		told()
		la.Cut()
		lb.Cut()
		time.Sleep(2 * time.Minute)
		if got, want := formatChanges(told()), fmt.Sprintf("[%[1]v a %[1]v b]", fabric.Failed); got != want {
			t.Errorf("told %v when they were cut off, want %v", got, want)
		}
		la.Heal()
		lb.Heal()
		await(t, p, "a", "b")
		await(t, a, "a", "b")
		time.Sleep(time.Minute)
		if got, want := formatChanges(told()), fmt.Sprintf("[%[1]v a %[1]v b]", fabric.Joined); got != want {
			t.Errorf("told %v when they came back, want %v", got, want)
		}
	})
}

// TestPassiveSeesTheLastOneLeave: if nobody is left to write down that the last member has gone, a passive node
// finds out by the member's claim whether it left or failed.
func TestPassiveSeesTheLastOneLeave(t *testing.T) {
	for _, crashes := range []bool{false, true} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			natstest.Check(t, join(t, s, "a").Leave(t.Context())) // the claim after it says so as well
			a, link := joinLink(t, s, "a")
			p := join(t, s, "p", passive)
			await(t, p, "a")
			told := gatherChanges(p)
			told()
			want := fabric.Left
			if crashes {
				crash(a, link)
				want = fabric.Failed
			} else if err := a.Leave(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			if got, want := formatChanges(told()), fmt.Sprintf("[%v a]", want); got != want {
				t.Errorf("told %v, want %v", got, want)
			}
		})
	}
}

// A node that only looks at the fabric, like those of fabric-node's commands, does not wait long even if
// the server is far away.
func TestPassiveJoinIsQuickWithHighLatency(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const trip = 100 * time.Millisecond
		a := join(t, s, "a")
		await(t, a, "a")
		link := s.Link()
		link.Delay(trip)
		link.DelayHandshake(trip)
		began := time.Now()
		p, err := fabric.Join(t.Context(), fabric.Config{Cluster: "c", Passive: true, NATS: link.Options(), Logger: natstest.Logger(t, "p")})
		natstest.Check(t, err)
		defer p.Leave(t.Context())
		if trips := time.Since(began) / trip; trips > 7 {
			t.Errorf("it joined after %d round trips", trips)
		}
	})
}
