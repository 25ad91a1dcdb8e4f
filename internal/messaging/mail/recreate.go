package mail

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// maxSeq is the highest sequence at which a full disk costs nats-server tolerable memory, a few hundred
// MiB; see firstSeq. Streams that early builds created may be far above it.
const maxSeq = 20_000_000

// HighNumbers reports whether a stream's sequences are so high that a full disk can exhaust the memory of
// nats-server. Such a stream must be recreated.
func HighNumbers(info *jetstream.StreamInfo) bool {
	return info.Config.Storage == jetstream.FileStorage && max(info.Config.FirstSeq, info.State.LastSeq) > maxSeq
}

// A WaitingError says that streams cannot be recreated, because their messages would be lost.
type WaitingError struct{ Left []Leftover }

// Leftover says what is still in a stream.
type Leftover struct {
	Stream   string
	Messages uint64
	// Absent has the receivers of these messages whose processes are not running. It is empty for dead
	// letters.
	Absent []string
}

func (e *WaitingError) Error() string {
	var texts []string
	for _, l := range e.Left {
		text := fmt.Sprintf("%s still has %d", l.Stream, l.Messages)
		if len(l.Absent) > 0 {
			text += ", for processes that are not up: " + strings.Join(l.Absent, ", ")
		}
		texts = append(texts, text)
	}
	return strings.Join(texts, "; ")
}

// Recreate replaces each stream that has [HighNumbers] as soon as it is empty, and returns the streams that
// it replaced. After it has replaced the mail stream, it calls provide to recreate the mailboxes. If ctx
// ends before a stream is empty, the error wraps a [WaitingError]. If dry is true, it only returns the
// streams that it would replace.
//
// If all waiting messages are for running processes, it closes the mail stream to new messages so that they
// can drain, for at most drainTimeout at a time. Meanwhile senders are told that the mailbox is full.
func (s *Store) Recreate(ctx context.Context, dry bool, up func(context.Context) (map[string]bool, error), provide func(context.Context) error) (recreated []*ConfigError, err error) {
	found, err := s.Streams(ctx)
	if err != nil {
		return nil, err
	}
	found = slices.DeleteFunc(found, func(info *jetstream.StreamInfo) bool { return !HighNumbers(info) })
	for _, info := range found {
		recreated = append(recreated, &ConfigError{Stream: info.Config.Name, Field: "first_seq", Want: firstSeq(time.Now()), Got: info.State.FirstSeq})
	}
	if dry {
		return recreated, nil
	}
	left, errs := make([]*Leftover, len(found)), make([]error, len(found))
	var wg sync.WaitGroup // an empty stream does not wait for the other
	for i, change := range recreated {
		wg.Go(func() {
			left[i], errs[i] = s.recreateWhenEmpty(ctx, change.Stream, change.Want.(uint64), up)
			if errs[i] == nil && left[i] == nil && change.Stream == s.mailName() {
				errs[i] = provide(ctx)
			}
		})
	}
	wg.Wait()
	done, waiting := recreated[:0], &WaitingError{}
	for i, change := range recreated {
		switch {
		case errs[i] != nil:
			err = errors.Join(err, fmt.Errorf("renew %s: %w", change.Stream, errs[i]))
		case left[i] != nil:
			waiting.Left = append(waiting.Left, *left[i])
		default:
			done = append(done, change)
		}
	}
	if err == nil && len(waiting.Left) > 0 {
		err = fmt.Errorf("%w: %w", context.Cause(ctx), waiting)
	}
	return done, err
}

// recreateWhenEmpty replaces a stream by one that begins at first, as soon as the stream is empty. If ctx ends before, it
// returns what is left in the stream.
func (s *Store) recreateWhenEmpty(ctx context.Context, name string, first uint64, up func(context.Context) (map[string]bool, error)) (*Leftover, error) {
	var left *Leftover
	var drained time.Time
	for n := 0; ; n++ {
		info, err := s.contents(ctx, name)
		if err != nil && ctx.Err() != nil && left != nil {
			return left, nil
		}
		if err != nil {
			return nil, err
		}
		if info.Config.MaxBytes == closedBytes { // an earlier attempt was killed, and the original limit is lost
			info.Config.MaxBytes = s.deadConfig().MaxBytes
			if name == s.mailName() {
				info.Config.MaxBytes = s.mailConfig().MaxBytes
			}
		}
		left = &Leftover{Stream: name, Messages: info.State.Msgs}
		busy := info.State.Msgs > 0
		if busy && name == s.mailName() {
			alive, err := up(ctx)
			if err != nil && ctx.Err() == nil {
				return nil, err
			}
			left.Absent = s.absentReceivers(info.State.Subjects, alive)
			busy = len(left.Absent) > 0 || time.Since(drained) < 2*drainTimeout // let senders through between two drains
		}
		if !busy && replicas.CheckLeader(info.Cluster) == nil {
			done, err := s.drainAndReplace(ctx, info, first)
			if drained = time.Now(); done || err != nil && ctx.Err() == nil {
				return nil, err
			}
		}
		if pause.Backoff(ctx, n) != nil {
			return left, nil
		}
	}
}

// contents returns the state of a stream. That of the mail stream includes the subjects of its messages.
func (s *Store) contents(ctx context.Context, name string) (*jetstream.StreamInfo, error) {
	st, err := s.js.Stream(ctx, name)
	if err != nil {
		return nil, s.explainDenied("STREAM.INFO."+name, err)
	}
	if name != s.mailName() {
		return st.CachedInfo(), nil
	}
	info, err := s.infoWithSubjects(ctx, st)
	return info, s.explainDenied("STREAM.INFO."+name, err)
}

// isDrained reports whether info proves that a closed stream is empty. A deposed leader that is cut
// off still replies, but does not know that the stream was closed.
func isDrained(info *jetstream.StreamInfo) bool {
	return info.State.Msgs == 0 && info.Config.MaxBytes == closedBytes && replicas.CheckLeader(info.Cluster) == nil
}

// absentReceivers returns the receivers of waiting messages that are not alive. It omits wire.Nobody, to
// whom the command doctor sends test messages that expire after a second.
func (s *Store) absentReceivers(subjects map[string]uint64, alive map[string]bool) (pids []string) {
	for subject := range subjects {
		to, _, _ := strings.Cut(strings.TrimPrefix(subject, strings.TrimSuffix(s.cfg.Mail, "*.*")), ".")
		if pid := names.ShowPID(to); pid != wire.Nobody && !alive[pid] && !slices.Contains(pids, pid) {
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

// drainTimeout limits how long a stream is closed to new messages while it drains.
const drainTimeout = 10 * time.Second

// drainPollInterval is how long a closed stream is left alone before it is checked. By then it has stored
// every message that a cluster accepted before it was closed.
const drainPollInterval = 300 * time.Millisecond

// closedBytes is the size limit that closes a stream, because no message is that small.
const closedBytes = 1

// drainAndReplace closes a stream to new messages, waits up to drainTimeout until it is empty, and
// recreates it with the first sequence first. If the stream does not become empty, it reopens the stream
// and returns false.
func (s *Store) drainAndReplace(ctx context.Context, info *jetstream.StreamInfo, first uint64) (done bool, err error) {
	// The timeout includes the requests, so that a lost reply does not keep the stream closed.
	draining, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()

	cfg := info.Config
	closed := cfg
	closed.MaxBytes = closedBytes
	_, err = s.js.UpdateStream(draining, closed)
	err = s.explainDenied("STREAM.UPDATE."+cfg.Name, err)
	if errors.Is(err, kv.ErrPermission) {
		return false, err
	}
	// Reopen the stream even if the update has failed, because during an election it can take
	// effect without a reply.
	defer func() {
		if !done {
			err = errors.Join(err, s.undoClose(ctx, cfg))
		}
	}()

	if err == nil {
		err = s.awaitDrained(draining, cfg.Name)
	}
	if draining.Err() != nil {
		return false, context.Cause(ctx) // nil if only drainTimeout has passed
	}
	if err != nil {
		return false, err
	}

	// Only the reply shows that the deletion is complete. A server reports the stream as missing
	// before it removes the directory, and would remove the files of a replacement with it.
	if err := s.js.DeleteStream(ctx, cfg.Name); err != nil {
		return false, s.explainDenied("STREAM.DELETE."+cfg.Name, err)
	}
	return true, s.createReplacement(ctx, info, first)
}

// awaitDrained waits until a closed stream is empty.
func (s *Store) awaitDrained(ctx context.Context, name string) error {
	for {
		if err := pause.For(ctx, drainPollInterval); err != nil {
			return err
		}
		st, err := s.js.Stream(ctx, name)
		if err != nil || isDrained(st.CachedInfo()) {
			return err
		}
	}
}

// createReplacement creates the deleted stream old with the first sequence first, even if ctx is
// canceled.
func (s *Store) createReplacement(ctx context.Context, old *jetstream.StreamInfo, first uint64) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxRequestTimeout)
	defer cancel()

	cfg := old.Config
	cfg.FirstSeq = first
	cfg.Placement = kv.PlacementBeside(old, s.nc)
	created, err := retryIfUnanswered(ctx, s, func(ctx context.Context) (bool, error) {
		_, err := s.js.CreateStream(ctx, cfg)
		if errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
			return false, nil // a process that found no stream has created it
		}
		return err == nil, err
	})
	if created {
		s.removeOwnPlacement(ctx, cfg, old)
	}
	return err
}

// undoClose gives a closed stream the settings cfg again, even if ctx is canceled.
func (s *Store) undoClose(ctx context.Context, cfg jetstream.StreamConfig) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxRequestTimeout)
	defer cancel()
	return s.retry(ctx, func(ctx context.Context) error {
		_, err := s.js.UpdateStream(ctx, cfg)
		return err
	})
}
