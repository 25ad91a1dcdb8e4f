package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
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
