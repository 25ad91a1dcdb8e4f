package electionrecord

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// runRequestTTL is how long a request is kept. It outlasts the time for which a requester repeats its signal.
const runRequestTTL = 30 * time.Second

// StartRequest returns the request to run a job now. It names the start of the job's last run, so it is void once any
// process has started a new one.
func StartRequest(lastBegan time.Time) []byte { return []byte(lastBegan.Format(time.RFC3339Nano)) }

// ParseStartRequest returns the time that [StartRequest] was called with.
func ParseStartRequest(request []byte) (lastBegan time.Time, err error) {
	return time.Parse(time.RFC3339Nano, string(request))
}

// CancelRequest returns the request to cancel the run of the term with this fencing token.
func CancelRequest(token uint64) []byte { return fmt.Appendf(nil, "cancel %d", token) }

// StoreRunRequest stores a request to start or cancel a run. It does not need a claim or a lease. The error wraps
// kv.ErrRefused or kv.ErrBusy if another process stored a request at the same time.
//
// The request itself travels as a signal. Every candidate may send every signal, because NATS permissions cannot match
// part of a subject token. But only a user with the permissions of the election can write this key, so the record
// proves that the sender may control the job.
func StoreRunRequest(ctx context.Context, s *lease.Session, election string, request []byte) error {
	key := bucketkey.ElectionValue(election, RunRequestValue)
	last, err := s.Bucket().Get(ctx, key)
	if err != nil {
		return err
	}
	return s.PutUnfenced(ctx, key, last.Rev, request, runRequestTTL)
}

// HasRunRequest reports whether request is the one that [StoreRunRequest] has stored recently.
// ctx needs no deadline: the bucket limits each read, and adapts that limit to a slow server.
func HasRunRequest(ctx context.Context, s *lease.Session, election string, request []byte) (bool, error) {
	stored, err := s.Entry(ctx, bucketkey.ElectionValue(election, RunRequestValue))
	return err == nil && bytes.Equal(stored, request), err
}
