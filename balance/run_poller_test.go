package balance_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A tenantLog is what all pollers share: a list of tenants that keeps changing, and their polls.
type tenantLog struct {
	began time.Time

	mu       sync.Mutex // guards the fields below
	polling  map[string]int
	lastPoll map[string]time.Time
	polls    int
	overlaps int
}

// tenants returns twelve tenants, of which one is replaced every 20 s.
func (l *tenantLog) tenants() (names []string) {
	first := int(time.Since(l.began) / (20 * time.Second))
	for i := range 12 {
		names = append(names, fmt.Sprint("tenant-", first+i))
	}
	return names
}

// poll takes longer than a rebalance, so a successor that did not wait would overlap with it.
func (l *tenantLog) poll(ctx context.Context, tenant string) {
	l.mu.Lock()
	l.polls++
	l.overlaps += l.polling[tenant]
	l.polling[tenant]++
	l.mu.Unlock()

	sleep(ctx, 900*time.Millisecond)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.polling[tenant]--
	l.lastPoll[tenant] = time.Now()
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// runPoller is all that a poller needs for its balancing.
func (l *tenantLog) runPoller(ctx context.Context, node *fabric.Node, cfg balance.Config) error {
	return balance.Run(ctx, node, cfg, func(ctx context.Context, task *balance.Task) error {
		for ; ctx.Err() == nil; sleep(ctx, 50*time.Millisecond) {
			for _, tenant := range l.tenants() {
				if task.Has(tenant) && ctx.Err() == nil {
					l.poll(fabric.Held(ctx), tenant)
				}
			}
		}
		return nil
	})
}

// checkAllPolled lets the group settle, and checks that no tenant is left out.
func (l *tenantLog) checkAllPolled(t *testing.T, when string) {
	t.Helper()
	time.Sleep(8 * time.Second)
	settled, tenants := time.Now(), l.tenants()
	time.Sleep(8 * time.Second)

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, tenant := range tenants[1:] { // the first may have been replaced
		if l.lastPoll[tenant].Before(settled) {
			t.Errorf("%s: nobody polls %s", when, tenant)
		}
	}
}

func TestRunPollsNoTenantTwice(t *testing.T) {
	natstest.Gate(t)
	for name, tt := range map[string]struct {
		cfg          balance.Config
		wantOverlaps bool // these cases show that the test can see one
	}{
		"partitions, StrictIndex": {balance.Config{Partitions: 16, Mode: balance.StrictIndex, MoveBudget: -1}, false},
		"indices, StrictEpoch":    {balance.Config{Workers: 3, Mode: balance.StrictEpoch}, false},
		"partitions, Overlap":     {balance.Config{Partitions: 16, Mode: balance.Overlap}, true},
	} {
		t.Run(name, func(t *testing.T) {
			fabrictest.FakeTime(t, func(t *testing.T) {
				f := fabrictest.New(t)
				l := &tenantLog{began: time.Now(), polling: map[string]int{}, lastPoll: map[string]time.Time{}}
				tt.cfg.Group = "tenants"
				start := func(pid fabric.PID) (stop func()) {
					node := f.Join(pid)
					ctx, cancel := context.WithCancel(t.Context())
					result := natstest.Go(func() error { return l.runPoller(ctx, node, tt.cfg) })
					stop = sync.OnceFunc(func() { cancel(); <-result })
					t.Cleanup(stop)
					time.Sleep(2300 * time.Millisecond)
					return stop
				}

				stopA := start("a")
				start("b")
				start("c")
				l.checkAllPolled(t, "after three joins")
				f.Disconnect("b")
				l.checkAllPolled(t, "while b is cut off")
				f.Reconnect("b")
				stopA()
				start("d")
				l.checkAllPolled(t, "after a has left, and b and d have joined")
				f.Crash("c")
				l.checkAllPolled(t, "after c has crashed")

				l.mu.Lock()
				defer l.mu.Unlock()
				t.Logf("%d of %d polls overlapped", l.overlaps, l.polls)
				if got := l.overlaps > 0; got != tt.wantOverlaps {
					t.Errorf("overlaps: %t, want %t", got, tt.wantOverlaps)
				}
			})
		})
	}
}
