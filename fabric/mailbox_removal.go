package fabric

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/messaging/mail"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// minWatchOutage is the shortest gap between two reads that a renewalWatch takes for an outage.
const minWatchOutage = 2 * time.Second

// A renewalWatch finds out whether the processes that hold some PIDs are gone. A process that holds
// its PID counts as gone only once it has been watched for a whole lease without renewing it. The
// age of its last renewal proves nothing, because the servers may have been down since.
//
// All PIDs are watched from the first check on, so that their waits do not add up.
type renewalWatch struct {
	bucket *kv.Bucket
	pids   []PID

	first    map[string]pidState // nil until the first check has read all PIDs
	since    time.Time           // when the bucket was first read, or first after an outage
	lastRead time.Time
}

// A pidState is what the bucket says about the holder of a PID. It is zero if there is none.
type pidState struct {
	rev   uint64 // of the newest write that shows the holder to be alive
	lease time.Duration
}

// checkGone returns nil if no process has pid, and mail.ErrInUse if one has. After any other error,
// the caller must check again soon.
func (w *renewalWatch) checkGone(ctx context.Context, pid string) error {
	if err := w.begin(ctx); err != nil {
		return err
	}
	now, err := w.read(ctx, pid)
	if err != nil {
		return err
	}

	if time.Since(w.lastRead) > max(now.lease/2, minWatchOutage) {
		w.since = time.Now()
	}
	w.lastRead = time.Now()

	switch {
	case now == pidState{}:
		return nil
	case now.rev > w.first[pid].rev:
		return mail.ErrInUse
	case time.Since(w.since) > now.lease:
		return nil
	}
	progress.Report(ctx)
	return fmt.Errorf("its process has not left, and counts as gone only after its lease of %v; allow that much time", now.lease)
}

// begin reads the state of all PIDs, unless it has done so before.
func (w *renewalWatch) begin(ctx context.Context) error {
	if w.first != nil {
		return nil
	}

	var keys []string
	for _, pid := range w.pids {
		keys = append(keys, pidKeys(string(pid))...)
	}
	records, err := w.getAll(ctx, keys)
	if err != nil {
		return err
	}

	w.first = map[string]pidState{}
	for _, pid := range w.pids {
		w.first[string(pid)] = pidStateOf(string(pid), records)
	}
	w.since = time.Now()
	w.lastRead = w.since
	return nil
}

func (w *renewalWatch) read(ctx context.Context, pid string) (pidState, error) {
	records, err := w.getAll(ctx, pidKeys(pid))
	return pidStateOf(pid, records), err
}

// getAll returns records by their keys. A fabric without a bucket has none.
func (w *renewalWatch) getAll(ctx context.Context, keys []string) (map[string]kv.Entry, error) {
	entries, err := w.bucket.GetAll(ctx, keys)
	if err != nil && !errors.Is(err, kv.ErrNoBucket) {
		return nil, err
	}
	records := map[string]kv.Entry{}
	for _, e := range entries {
		records[e.Key] = e
	}
	return records, nil
}

func pidKeys(pid string) []string { return []string{bucketkey.PIDClaim(pid), bucketkey.Session(pid)} }

func pidStateOf(pid string, records map[string]kv.Entry) pidState {
	claimEntry, sessionEntry := records[bucketkey.PIDClaim(pid)], records[bucketkey.Session(pid)]
	claim, err := lease.ParsePID(claimEntry)
	if err != nil || !claim.Held() {
		return pidState{}
	}

	// The session can expire during an outage, and then only the claim has the lease.
	session, err := lease.ParseSession(sessionEntry)
	if err != nil {
		return pidState{rev: claimEntry.Rev, lease: max(time.Duration(claim.LeaseMS)*time.Millisecond, DefaultLease)}
	}
	return pidState{rev: max(claimEntry.Rev, sessionEntry.Rev), lease: session.Lease()}
}
