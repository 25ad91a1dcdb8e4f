//go:build unix

package tests

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
)

var _ = addNemesisWorkload((*nemesisProcess).runLocks)

// nemesisLocks has the locks that the members contend for, with how many goroutines of each member wait without a timeout
// and with a short one. Three are enough for a local backlog. All locks have more contenders than slots.
var nemesisLocks = map[string]struct{ limit, patient, impatient int }{
	"mutex":     {limit: 1, patient: 3, impatient: 1},
	"semaphore": {limit: 2, patient: 3, impatient: 1},
	"impatient": {limit: 4, impatient: 2},
}

const (
	// The timeout of an impatient contender is shortLockTimeout, doubled up to lockTimeoutDoublings times. The longest is well
	// below the lease, so no single wait can detect a crash, but is enough to get a free slot on a busy machine.
	shortLockTimeout     = 50 * time.Millisecond
	lockTimeoutDoublings = 5
	// maxLockWait is how long a request may wait while no fault is active.
	maxLockWait = 30 * time.Second
	// lockWatchGoroutines is how many more goroutines a member may have while it watches the holders of locks.
	lockWatchGoroutines = 40
)

// runLocks contends for the locks. In its records, Key is the lock, N the slot, and Call the goroutine. A record
// "locked" has the times before and after Acquire. A record "lock-valid" has a time before Valid returned true.
func (m *nemesisProcess) runLocks(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for name, l := range nemesisLocks {
		locker := must(lock.New(m.node, lock.Config{Limit: l.limit}))
		for i := range l.patient + l.impatient {
			wg.Go(func() {
				for ctx.Err() == nil {
					if m.holdLock(ctx, locker, name, uint64(i), i >= l.patient) != nil {
						pause.For(ctx, 50*time.Millisecond)
					}
				}
			})
		}
	}
}

func (m *nemesisProcess) holdLock(ctx context.Context, locker *lock.Locker, name string, contender uint64, impatient bool) error {
	if impatient {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, shortLockTimeout<<rand.N(lockTimeoutDoublings+1))
		defer cancel()
	}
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

// awaitLocks waits until every slot of every lock has been used again, and every patient contender has had its lock again.
// So it fails if a crashed holder keeps a slot, or if a contender starves.
func (nm *nemesis) awaitLocks() {
	nm.t.Helper()
	var processes []string
	for _, m := range nm.members {
		processes = append(processes, m.process())
	}
	since := sharedClock()
	failedBefore := nm.t.Failed()
	defer func() {
		if nm.t.Failed() && !failedBefore {
			nm.logLocks()
		}
	}()
	nodetest.Until(nm.t, func() error {
		nm.log.mu.Lock()
		defer nm.log.mu.Unlock()
		return checkLocksUsedSince(nm.log.records, nm.log.writers, since, processes)
	})
}

// checkLocksUsedSince checks that the records after the time since show every slot, and every patient contender of processes.
// writers has the process of each record.
func checkLocksUsedSince(records []nemesisRecord, writers []string, since int64, processes []string) error {
	type use struct {
		process, lock string // process is empty for a slot
		number        uint64 // of the slot or the contender
	}
	used := map[use]bool{}
	for i, r := range records {
		if r.Kind == "locked" && r.Done > since {
			used[use{"", r.Key, r.N}], used[use{writers[i], r.Key, r.Call}] = true, true
		}
	}
	var wrong []error
	for name, l := range nemesisLocks {
		for slot := uint64(1); slot <= uint64(l.limit); slot++ {
			if !used[use{"", name, slot}] {
				wrong = append(wrong, fmt.Errorf("slot %d of %s has not been used again", slot, name))
			}
		}
		for _, process := range processes {
			for contender := range uint64(l.patient) {
				if !used[use{process, name, contender}] {
					wrong = append(wrong, fmt.Errorf("contender %d of %s has not had %s again", contender, process, name))
				}
			}
		}
	}
	return errors.Join(wrong...)
}

// logLocks logs what is needed to find out why a contender starves: the locks' records, when each process last had
// each lock, and the members' goroutines.
func (nm *nemesis) logLocks() {
	n := nodetest.Join(nm.t, nm.c.URL(), "inspector", nodetest.WithLease(nemesisLease))
	for name := range nemesisLocks {
		e, err := inside.Host(n).Session.Bucket().Get(natstest.Within(nm.t, nodetest.WaitTimeout), lockrecord.Key(name))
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
		m.awaitExit(nodetest.WaitTimeout)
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
		if r.N < 1 || r.N > uint64(nemesisLocks[r.Key].limit) {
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

func TestNemesisLockCheckerNeedsEverySlotAndContender(t *testing.T) {
	var all []nemesisRecord
	for name, l := range nemesisLocks {
		for slot := range uint64(l.limit) {
			all = append(all, nemesisRecord{Kind: "locked", Key: name, N: slot + 1, Call: 99, Done: 2})
		}
		for contender := range uint64(l.patient) {
			all = append(all, nemesisRecord{Kind: "locked", Key: name, Call: contender, Done: 2})
		}
	}
	check := func(records []nemesisRecord) error {
		return checkLocksUsedSince(records, slices.Repeat([]string{"a#1"}, len(records)), 1, []string{"a#1"})
	}
	natstest.Check(t, check(all))
	for i, r := range all {
		records := slices.Clone(all)
		records[i].Done = 1
		if check(records) == nil {
			t.Errorf("the check passes although %+v is too old", r)
		}
	}
}
