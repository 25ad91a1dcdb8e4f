//go:build unix

package tests

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lockrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/lock"
)

var _ = addNemesisWorkload((*nemesisProcess).runLocks)

// nemesisLocks has the limit of each lock that the members contend for.
var nemesisLocks = map[string]int{"mutex": 1, "semaphore": 2}

const (
	// lockContenders is how many goroutines of a member contend for each lock. It is enough for a local backlog.
	lockContenders = 3
	// maxLockWait is how long a request may wait while no fault is active.
	maxLockWait = 30 * time.Second
	// lockWatchGoroutines is how many more goroutines a member may have while it watches the holders of locks.
	lockWatchGoroutines = 20
)

// runLocks contends for the locks. In its records, Key is the lock, N the slot, and Call the goroutine. A record
// "locked" has the times before and after Acquire. A record "lock-valid" has a time before Valid returned true.
func (m *nemesisProcess) runLocks(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for name, limit := range nemesisLocks {
		locker := must(lock.New(m.node, lock.Config{Limit: limit}))
		for i := range uint64(lockContenders) {
			wg.Go(func() {
				for ctx.Err() == nil {
					if m.holdLock(ctx, locker, name, i) != nil {
						pause.For(ctx, 50*time.Millisecond)
					}
				}
			})
		}
	}
}

func (m *nemesisProcess) holdLock(ctx context.Context, locker *lock.Locker, name string, contender uint64) error {
	began := sharedClock()
	return locker.Do(ctx, name, func(ctx context.Context, held *lock.Lock) error {
		r := nemesisRecord{Kind: "locked", At: began, Done: sharedClock(), Key: name, N: uint64(held.Slot()), Token: held.Token(), Call: contender}
		for range 3 {
			m.write(r)
			pause.For(ctx, 20*time.Millisecond)
			r.Kind, r.At = "lock-valid", sharedClock()
			if !held.Valid() {
				return nil
			}
		}
		m.write(r)
		return nil
	})
}

// awaitLocks waits until every contender of every member has had its lock again, and so fails if one starves.
func (nm *nemesis) awaitLocks() {
	nm.t.Helper()
	since := sharedClock()
	failedBefore := nm.t.Failed()
	defer func() {
		if nm.t.Failed() && !failedBefore {
			nm.logLocks()
		}
	}()
	until(nm.t, func() error {
		nm.log.mu.Lock()
		defer nm.log.mu.Unlock()
		served := map[string]map[string]bool{}
		for i, r := range nm.log.records {
			if process := nm.log.writers[i]; r.Kind == "locked" && r.Done > since {
				if served[process] == nil {
					served[process] = map[string]bool{}
				}
				served[process][fmt.Sprint(r.Key, r.Call)] = true
			}
		}
		for _, m := range nm.members {
			if got := served[m.process()]; !m.old && len(got) < len(nemesisLocks)*lockContenders {
				return fmt.Errorf("of the contenders of %s, only %v have had their lock", m.process(), got)
			}
		}
		return nil
	})
}

// logLocks logs what is needed to find out why a contender starves: the locks' records, when each process last had
// each lock, and the members' goroutines.
func (nm *nemesis) logLocks() {
	n := join(nm.t, nm.c.URL(), "inspector", withLease(nemesisLease))
	for name := range nemesisLocks {
		e, err := inside.Host(n).Session.Bucket().Get(natstest.Within(nm.t, waitTimeout), lockrecord.Key(name))
		nm.t.Logf("record of %s, stored at %v: %s, %v", name, e.Stored, e.Value, err)
	}
	ago := map[string]time.Duration{}
	nm.log.mu.Lock()
	for i, r := range nm.log.records {
		if r.Kind == "locked" {
			ago[nm.log.writers[i]+" "+r.Key] = time.Duration(sharedClock() - r.Done).Round(time.Millisecond)
		}
	}
	nm.log.mu.Unlock()
	nm.t.Logf("time since the last acquisition: %v", ago)
	for _, m := range nm.members {
		m.signal(syscall.SIGQUIT) // prints the goroutines on stderr, which a failed test logs
		m.awaitExit(waitTimeout)
	}
}

// checkLocks checks that a lock has no more slots than its limit, that each token of a slot is granted once, that no
// holder is valid after a higher token of its slot was granted, and that no request waits long without a fault. A token
// that falls violates the third rule.
func checkLocks(records []nemesisRecord, windows []faultWindow) error {
	type slot struct {
		name   string
		number uint64
	}
	var wrong []error
	grants := map[slot][]tokenGrant{}
	for _, r := range records {
		if r.Kind != "locked" {
			continue
		}
		grants[slot{r.Key, r.N}] = append(grants[slot{r.Key, r.N}], tokenGrant{r.Token, r.Done})
		if r.N < 1 || r.N > uint64(nemesisLocks[r.Key]) {
			wrong = append(wrong, fmt.Errorf("%s got slot %d of %s", r.PID, r.N, r.Key))
		}
		calmSince := r.At
		for _, w := range windows {
			if w.begin <= r.Done {
				calmSince = max(calmSince, w.end)
			}
		}
		if waited := time.Duration(r.Done - calmSince); waited > maxLockWait {
			wrong = append(wrong, fmt.Errorf("%s waited %v for %s without a fault", r.PID, waited, r.Key))
		}
	}
	superseded := map[slot]func(uint64) int64{}
	for s, list := range grants {
		superseded[s] = supersession(list)
		if len(slices.CompactFunc(slices.Clone(list), func(a, b tokenGrant) bool { return a.token == b.token })) < len(list) {
			wrong = append(wrong, fmt.Errorf("a token of slot %d of %s was granted twice", s.number, s.name))
		}
	}
	for _, r := range records {
		if since := superseded[slot{r.Key, r.N}]; r.Kind == "lock-valid" && since != nil && r.At > since(r.Token) {
			wrong = append(wrong, fmt.Errorf("%s holds slot %d of %s with token %d, %v after a higher token was granted, during: %s",
				r.PID, r.N, r.Key, r.Token, time.Duration(r.At-since(r.Token)), faultAt(windows, r.At)))
		}
	}
	return errors.Join(wrong...)
}

func TestNemesisLockChecker(t *testing.T) {
	held := func(name string, slot, token uint64, from, to int64) []nemesisRecord {
		return []nemesisRecord{
			{Kind: "locked", Key: name, N: slot, Token: token, Done: from},
			{Kind: "lock-valid", Key: name, N: slot, Token: token, At: to},
		}
	}
	late := (maxLockWait + time.Second).Nanoseconds()
	for name, tt := range map[string]struct {
		first, second []nemesisRecord
		windows       []faultWindow
		ok            bool
	}{
		"in turn":              {held("mutex", 1, 10, 1, 2), held("mutex", 1, 11, 3, 4), nil, true},
		"two slots":            {held("semaphore", 1, 10, 1, 4), held("semaphore", 2, 10, 1, 4), nil, true},
		"overlap":              {held("mutex", 1, 10, 1, 4), held("mutex", 1, 11, 3, 5), nil, false},
		"falling token":        {held("mutex", 1, 11, 1, 2), held("mutex", 1, 10, 3, 4), nil, false},
		"repeated token":       {held("mutex", 1, 10, 1, 2), held("mutex", 1, 10, 3, 4), nil, false},
		"above the limit":      {held("mutex", 1, 10, 1, 4), held("mutex", 2, 11, 2, 3), nil, false},
		"starved":              {held("mutex", 1, 10, late, late), nil, nil, false},
		"waited for an outage": {held("mutex", 1, 10, late, late), nil, []faultWindow{{"outage", 1, late / 2}}, true},
	} {
		if err := checkLocks(slices.Concat(tt.first, tt.second), tt.windows); (err == nil) != tt.ok {
			t.Errorf("%s: checkLocks = %v, want success: %t", name, err, tt.ok)
		}
	}
}
