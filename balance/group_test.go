package balance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/natsfabric/natsfabric/fabric"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Defects 3 and 11 of libcluster: the callback was given other values than the
// state, and was called under a lock.
func TestOnChangeSeesTheSameShare(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		h := newFakeCoordinator()
		var a *fakeSource
		var calls []Share
		a = h.join(t, "a", Config{OnChange: func(s Share) {
			if calls = append(calls, s); len(calls) == 1 {
				return // Join has not returned
			}
			if got := a.g.Share(); got != s {
				t.Errorf("OnChange(%v) while Share() = %v", s, got)
			}
			for got := range a.g.Shares(t.Context()) {
				if got != s {
					t.Errorf("OnChange(%v) while Shares gives %v", s, got)
				}
				break
			}
			if got, want := shareIn(a.g.Members(), s.Total, s.Epoch), s; got != want {
				t.Errorf("OnChange(%v) while Members() place it at %v", s, got)
			}
			if err := a.g.SetWorkers(t.Context(), 2); err != nil && s.First >= 0 {
				t.Errorf("SetWorkers in OnChange: %v", err)
			}
		}})
		b := h.join(t, "0", Config{Workers: 3})
		synctest.Wait()
		leave(t, b)
		synctest.Wait()
		leave(t, a)
		wantCalls(t, calls, []Share{{First: 0, Workers: 1, Total: 1, Epoch: 1}, {First: 3, Workers: 1, Total: 4, Epoch: 2}, {First: 0, Workers: 2, Total: 2, Epoch: 3}, {First: -1, Workers: 0, Total: 0, Epoch: 3}})
	})
}

// Defect 6 of libcluster: a member whose entry had lapsed went on with its index
// and never joined again.
func TestLossAndRejoin(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		h := newFakeCoordinator()
		var calls []Share
		a := h.join(t, "a", Config{OnChange: record(&calls)})
		b := h.join(t, "b", Config{Workers: 2})
		synctest.Wait()

		a.g.loseShare()
		a.g.loseShare()
		if got, want := a.g.Share(), (Share{First: -1, Workers: 0, Total: 2, Epoch: 2}); got != want {
			t.Errorf("without a lease, Share() = %v, want %v", got, want)
		}
		if got := len(a.g.Members()); got != 1 {
			t.Errorf("without a lease, %d Members, want the other one", got)
		}
		synctest.Wait()
		h.remove(a)
		h.publish()
		h.epoch = 0 // the bucket was lost as well
		h.add(a)
		h.publish()
		synctest.Wait()
		if err := a.g.Context().Err(); err != nil {
			t.Errorf("the loss ended Context: %v", err)
		}
		leave(t, b)
		synctest.Wait()
		leave(t, a)
		wantCalls(t, calls, []Share{{First: 0, Workers: 1, Total: 1, Epoch: 1}, {First: 0, Workers: 1, Total: 3, Epoch: 2}, {First: -1, Workers: 0, Total: 2, Epoch: 2}, {First: 0, Workers: 1, Total: 3, Epoch: 1}, {First: 0, Workers: 1, Total: 1, Epoch: 2}, {First: -1, Workers: 0, Total: 0, Epoch: 2}})
	})
}

// Defect 7 of libcluster: changes between a read and the next wait were missed.
func TestNoFinalStateIsMissed(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		h := newFakeCoordinator()
		var calls []Share
		m := h.join(t, "m", Config{OnChange: record(&calls)})
		const epochs = 400
		var readers sync.WaitGroup
		for range 3 {
			readers.Go(func() { readUntil(t, m.g, epochs) })
		}
		b := h.newSource(t, "b", Config{})
		h.add(b)
		for epoch := 2; epoch <= epochs; epoch++ {
			natstest.Check(t, b.setWorkers(t.Context(), epoch))
			h.publish()
		}
		readers.Wait()
		synctest.Wait()
		leave(t, m)
		want := []Share{{First: epochs, Workers: 1, Total: epochs + 1, Epoch: epochs}, {First: -1, Workers: 0, Total: epochs, Epoch: epochs}}
		if last := calls[max(0, len(calls)-2):]; !slices.Equal(last, want) {
			t.Errorf("OnChange had %v last, want %v", last, want)
		}
		h.checkCalls(t, "m", calls)
	})
}

// readUntil reads the group's shares until the view epoch.
func readUntil(t *testing.T, g *Group, epoch uint64) {
	var last Share
	for s, err := range g.Shares(t.Context()) {
		if err != nil {
			t.Errorf("Shares: %v after %v", err, last)
			return
		}
		if s.Epoch <= last.Epoch {
			t.Errorf("Shares: %v after %v", s, last)
		}
		if last = s; s.Epoch == epoch {
			return
		}
	}
}

// Defect 8 of libcluster: a member that lost its watch kept its old index.
func TestExpelledByAView(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		var calls []Share
		s := newFakeCoordinator().newSource(t, "a", Config{OnChange: record(&calls)})
		others := []Placed{{PID: "b", First: 0, Workers: 1}}
		s.g.applyPlacements(shareIn(others, 1, 1), others) // not placed yet
		s.g.applyPlacements(Share{First: 1, Workers: 1, Total: 2, Epoch: 2}, append(others, Placed{PID: "a", First: 1, Workers: 1, Self: true}))
		natstest.Check(t, s.g.start(t.Context()))
		for epoch := uint64(3); epoch < 6; epoch++ {
			s.g.applyPlacements(shareIn(others, int(epoch), epoch), others)
			synctest.Wait()
		}
		if got, want := s.g.Share(), (Share{First: -1, Workers: 0, Total: 3, Epoch: 3}); got != want {
			t.Errorf("expelled, Share() = %v, want %v", got, want)
		}
		s.g.applyPlacements(Share{First: 0, Workers: 1, Total: 1, Epoch: 6}, nil)
		synctest.Wait()
		s.g.applyPlacements(shareIn(others, 1, 7), others)
		leave(t, s)
		wantCalls(t, calls, []Share{{First: 1, Workers: 1, Total: 2, Epoch: 2}, {First: -1, Workers: 0, Total: 3, Epoch: 3}, {First: 0, Workers: 1, Total: 1, Epoch: 6}, {First: -1, Workers: 0, Total: 1, Epoch: 7}})
	})
}

// Defect 9 of libcluster: two members under one id both went on with one index.
func TestNodeEnds(t *testing.T) {
	for _, cause := range []error{fabric.ErrLost, fabric.ErrClosed, &fabric.PIDInUseError{PID: "a"}} {
		natstest.FakeTime(t, func(t *testing.T) {
			h := newFakeCoordinator()
			var calls []Share
			a := h.join(t, "a", Config{OnChange: record(&calls)})
			a.g.end(fmt.Errorf("node ended: %w", cause))
			a.g.end(ErrClosed) // too late to be the cause
			h.publish()
			a.g.loseShare()
			if got, want := a.g.Share(), (Share{First: -1, Workers: 0, Total: 0, Epoch: 1}); got != want {
				t.Errorf("ended, Share() = %v, want %v", got, want)
			}
			if got := context.Cause(a.g.Context()); !errors.Is(got, cause) {
				t.Errorf("Context ended with %v, want %v", got, cause)
			}
			if err := a.g.SetWorkers(t.Context(), 2); !errors.Is(err, cause) {
				t.Errorf("SetWorkers = %v, want %v", err, cause)
			}
			var last error
			for s, err := range a.g.Shares(t.Context()) {
				if last = err; s.First >= 0 {
					t.Errorf("Shares gave %v after the end", s)
				}
			}
			if !errors.Is(last, cause) {
				t.Errorf("Shares ended with %v, want %v", last, cause)
			}
			leave(t, a, a)
			wantCalls(t, calls, []Share{{First: 0, Workers: 1, Total: 1, Epoch: 1}, {First: -1, Workers: 0, Total: 0, Epoch: 1}})
		})
	}
}
