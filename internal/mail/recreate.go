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

	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// maxSeq is the highest number with which a full disk costs nats-server little memory: some hundred MiB. See
// firstSeq. The numbers of streams that an older version made are far above it.
const maxSeq = 20_000_000

// HighNumbers reports whether a stream's numbers are so high that a full disk can take nats-server all its
// memory. Such a stream must be renewed.
func HighNumbers(info *jetstream.StreamInfo) bool {
	return info.Config.Storage == jetstream.FileStorage && max(info.Config.FirstSeq, info.State.LastSeq) > maxSeq
}

// A WaitingError says why streams cannot be renewed: messages are in them, and would be lost.
type WaitingError struct{ Left []Leftover }

// Leftover says what is still in a stream.
type Leftover struct {
	Stream   string
	Messages uint64
	// Absent has the PIDs of receivers of these messages whose processes are not up. It is empty for dead
	// letters, which wait for nobody.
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

// Recreate replaces each stream with high numbers by one with low numbers, as soon as the stream is empty. After
// it has replaced the mail stream, it calls provide to make the mailboxes again. If ctx ends before a stream
// is empty, the error wraps a [WaitingError]. Renew returns which streams it renewed. If dry is true, it
// changes nothing, and returns which streams it would renew.
//
// If all messages that wait are for processes that are up, the mail stream takes no new messages until they
// have handled those, for drainFor at most at a time. Meanwhile senders are told that the mailbox is full.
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
		if info.Config.MaxBytes == closedBytes { // a renewal was killed, and nobody knows how large the stream was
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
			busy = len(left.Absent) > 0 || time.Since(drained) < 2*drainTimeout // in between, senders have their turn
		}
		if !busy {
			done, err := s.drainAndReplace(ctx, info.Config, first)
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

// absentReceivers returns the receivers of messages in the mail stream who are not alive. It leaves out wire.Nobody: a
// doctor tests the stream with messages to nobody, which expire after a second.
func (s *Store) absentReceivers(subjects map[string]uint64, alive map[string]bool) (pids []string) {
	for subject := range subjects {
		to, _, _ := strings.Cut(strings.TrimPrefix(subject, strings.TrimSuffix(s.cfg.Mail, "*.*")), ".")
		if pid := token.ShowPID(to); pid != wire.Nobody && !alive[pid] && !slices.Contains(pids, pid) {
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

// drainTimeout bounds how long a stream takes nothing new while its receivers handle what is in it.
const drainTimeout = 10 * time.Second

// drainPollInterval is how long a stream that takes no new messages is watched before it is removed. By then, the
// stream has all messages that a cluster had accepted before.
const drainPollInterval = 300 * time.Millisecond

// closedBytes is the size of a stream that takes no new messages: no message is as small.
const closedBytes = 1

// drainAndReplace makes a stream take no new messages, and waits until it is empty, for drainFor at most. Then it
// removes the stream and makes it anew. If the stream did not become empty, replace opens it again and
// returns false.
func (s *Store) drainAndReplace(ctx context.Context, cfg jetstream.StreamConfig, first uint64) (done bool, err error) {
	closed := cfg
	closed.MaxBytes = closedBytes
	if _, err := s.js.UpdateStream(ctx, closed); err != nil {
		return false, s.explainDenied("STREAM.UPDATE."+cfg.Name, err)
	}
	defer func() {
		if !done {
			again, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxRequestTimeout)
			defer cancel()
			_, openErr := s.js.UpdateStream(again, cfg)
			err = errors.Join(err, openErr)
		}
	}()
	tick := time.NewTicker(drainPollInterval)
	defer tick.Stop()
	for until := time.Now().Add(drainTimeout); ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
		st, err := s.js.Stream(ctx, cfg.Name)
		if err != nil || st.CachedInfo().State.Msgs > 0 && time.Now().After(until) {
			return false, err
		}
		if st.CachedInfo().State.Msgs == 0 {
			break
		}
	}
	if err := s.js.DeleteStream(ctx, cfg.Name); err != nil {
		return false, s.explainDenied("STREAM.DELETE."+cfg.Name, err)
	}
	cfg.FirstSeq = first
	again, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxRequestTimeout)
	defer cancel()
	_, err = s.js.CreateStream(again, cfg)
	if errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) { // a process that missed the stream was faster
		err = nil
	}
	return true, err
}
