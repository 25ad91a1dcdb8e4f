package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func keyIsType(m *fabric.Message) string { return m.Type }

// Each key's messages are handled one at a time and in order, keys run in parallel, and Drain waits for all of them.
func TestHandleByKeyKeepsTheOrderOfEachKey(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		var mu sync.Mutex // guards got
		got := map[string][]uint64{}
		ended := natstest.Go(func() error {
			return b.HandleByKey(t.Context(), 4, keyIsType, func(_ context.Context, m *fabric.Message) ([]byte, error) {
				time.Sleep(time.Duration(100-m.ID) * time.Millisecond) // a later message would overtake an earlier one
				mu.Lock()
				defer mu.Unlock()
				got[m.Type] = append(got[m.Type], m.ID)
				return nil, nil
			})
		})
		began := time.Now()
		for id := range uint64(80) {
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", ID: id + 1, Type: fmt.Sprint("k", id%4)})
		}
		natstest.Check(t, a.Flush(within(t, time.Minute)))
		natstest.Check(t, b.Drain(within(t, time.Minute)))
		if err := <-ended; !errors.Is(err, fabric.ErrClosed) {
			t.Errorf("HandleByKey returned %v, want ErrClosed", err)
		}
		if took := time.Since(began); len(got) != 4 || took > 2*time.Second {
			t.Errorf("handled %d keys in %v, want 4 in parallel", len(got), took)
		}
		for key, ids := range got {
			if len(ids) != 20 || !slices.IsSorted(ids) {
				t.Errorf("%s: handled %v, want 20 in order", key, ids)
			}
		}
	})
}

// Quick handlers make the workers compete for the inbox, which must not reorder a key's messages.
func TestHandleByKeyKeepsTheOrderOfABurst(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const keys, messages = 5, 2000
		b := join(t, s, "b")
		var got [keys][]uint64 // unguarded, because each key has one handler at a time
		key := func(m *fabric.Message) string {
			if m.ID%3 == 0 {
				runtime.Gosched() // another worker must not take the next messages meanwhile
			}
			return fmt.Sprint(m.ID % keys)
		}
		go b.HandleByKey(t.Context(), 8, key, func(_ context.Context, m *fabric.Message) ([]byte, error) {
			got[m.ID%keys] = append(got[m.ID%keys], m.ID)
			return nil, nil
		})

		for id := range uint64(messages) {
			mustSendMsg(t, t.Context(), b, &fabric.Message{To: "b", ID: id + 1})
		}
		time.Sleep(time.Second)
		synctest.Wait()

		for key, ids := range got {
			if len(ids) != messages/keys {
				t.Errorf("key %d: handled %d messages, want %d", key, len(ids), messages/keys)
			}
			if !slices.IsSorted(ids) {
				t.Errorf("key %d: handled %v, want ascending IDs", key, ids)
			}
		}
	})
}

// A worker that begins a slow call must wake another, however many quick ones it has made before.
func TestHandleByKeyLeavesNoMessageWaitingWhileAWorkerIsFree(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const workers = 4
		b := join(t, s, "b")
		var started atomic.Int32
		go b.HandleByKey(t.Context(), workers, keyIsType, func(_ context.Context, m *fabric.Message) ([]byte, error) {
			if m.Type != "quick" {
				started.Add(1)
				time.Sleep(100 * time.Millisecond)
			}
			return nil, nil
		})

		for quick := range 10 {
			started.Store(0)
			for key := range workers {
				for range quick {
					mustSendMsg(t, t.Context(), b, &fabric.Message{To: "b", Type: "quick"})
				}
				mustSendMsg(t, t.Context(), b, &fabric.Message{To: "b", Type: fmt.Sprint("slow", key)})
			}

			time.Sleep(50 * time.Millisecond)
			if got := started.Load(); got != workers {
				t.Fatalf("with %d quick messages before each, %d slow calls run, want %d", quick, got, workers)
			}
			time.Sleep(100 * time.Millisecond) // all workers become free
		}
	})
}

// A change of the worker for each message would cost more than a quick handler, and would space the
// replies too far apart to be batched.
func TestHandleByKeyLetsARunningWorkerContinue(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // on a second processor, a woken worker competes
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const messages = 1000
		b := join(t, s, "b")
		var mu sync.Mutex      // guards handledBy
		var handledBy []uint64 // the IDs of the workers' goroutines
		go b.HandleByKey(t.Context(), 8, keyIsType, func(_ context.Context, _ *fabric.Message) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			handledBy = append(handledBy, inside.Goroutine())
			return nil, nil
		})
		synctest.Wait()

		for key := range messages {
			mustSendMsg(t, t.Context(), b, &fabric.Message{To: "b", Type: fmt.Sprint("k", key)})
		}
		time.Sleep(time.Second)
		synctest.Wait()

		if got := len(handledBy); got != messages {
			t.Fatalf("handled %d messages, want %d", got, messages)
		}
		if got, limit := len(slices.Compact(handledBy))-1, messages/4; got > limit {
			t.Errorf("the worker changed %d times in %d messages, want at most %d", got, messages, limit)
		}
	})
}

// Messages that wait for their key occupy no worker, so their handlers can send requests to another key of the node.
func TestHandleByKeyAllowsRequestsToOtherKeys(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		go b.HandleByKey(t.Context(), 2, keyIsType, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			if m.Type == "other" {
				return nil, nil
			}
			time.Sleep(time.Millisecond)
			_, err := b.RequestMsg(ctx, &fabric.Message{To: "b", Type: "other"})
			return nil, err
		})
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() {
				if _, err := a.RequestMsg(within(t, time.Second), &fabric.Message{To: "b", Type: "busy"}); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
	})
}

// The messages behind a blocked key take bounded memory outside the inbox, and none is lost.
func TestHandleByKeyBoundsItsBacklog(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b")
		var taken, handled atomic.Int32
		release := make(chan struct{})
		key := func(*fabric.Message) string { taken.Add(1); return "k" }
		go b.HandleByKey(t.Context(), 2, key, func(context.Context, *fabric.Message) ([]byte, error) {
			<-release
			handled.Add(1)
			return nil, nil
		})
		for range 40 {
			mustSend(t, t.Context(), b, "b", make([]byte, 512<<10))
		}
		time.Sleep(time.Second)
		if got := taken.Load(); got != 1+32 {
			t.Errorf("took %d messages from the inbox, want one and 16 MiB", got)
		}
		close(release)
		synctest.Wait()
		if got := handled.Load(); got != 40 {
			t.Errorf("handled %d messages, want 40", got)
		}
	})
}
