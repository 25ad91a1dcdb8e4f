package mail

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

// Owners returns the PIDs that have a mailbox, whether their processes are up or not.
func (s *Store) Owners(ctx context.Context) ([]string, error) {
	return retryIfUnanswered(ctx, s, s.listOwnersAcrossHandover)
}

// listOwnersAcrossHandover retries while JetStream's meta leader hands over, because only that
// leader lists consumers. It retries no other error, because a broadcast must fail at once while
// NATS is unreachable.
func (s *Store) listOwnersAcrossHandover(ctx context.Context) ([]string, error) {
	began := time.Now()
	for {
		pids, err := s.listOwners(ctx)
		if !kv.IsNoLeader(err) || time.Since(began) >= kv.HandoverTimeout {
			return pids, err
		}
		if cause := pause.BeforeRetry(ctx); cause != nil {
			return nil, fmt.Errorf("%w: %w", cause, err)
		}
	}
}

// listOwners makes one attempt for Owners.
func (s *Store) listOwners(ctx context.Context) ([]string, error) {
	mail, err := s.mailStream()
	if err != nil {
		return nil, err
	}
	if err := conn.CheckBeforeRequest(ctx, s.nc); err != nil {
		return nil, fmt.Errorf("list mailboxes: %w", classify(err))
	}

	var pids []string
	consumers := mail.ConsumerNames(ctx) // reads page by page
	for name := range consumers.Name() {
		if pid, ok := strings.CutPrefix(name, boxPrefix); ok {
			pids = append(pids, names.ShowPID(pid))
		}
	}
	if err := s.explainDenied("CONSUMER.NAMES."+s.mailName(), consumers.Err()); err != nil {
		return nil, fmt.Errorf("list mailboxes: %w", classify(err))
	}
	return pids, nil
}

// Waiting returns the number of records in the mail stream, by subject.
func (s *Store) Waiting(ctx context.Context) (map[string]uint64, error) {
	mail, err := s.mailStream()
	if err != nil {
		return nil, err
	}
	info, err := retryIfUnanswered(ctx, s, func(ctx context.Context) (*jetstream.StreamInfo, error) {
		return s.infoWithSubjects(ctx, leaderStream{mail})
	})
	if err := s.explainDenied("STREAM.INFO."+s.mailName(), err); err != nil {
		return nil, fmt.Errorf("count mail: %w", classify(err))
	}
	return info.State.Subjects, nil
}

// infoWithSubjects returns the state of the mail stream, with the number of records on each subject.
//
// A leaf node drops its connection if a reply exceeds max_payload, and JetStream offers no smaller pages than 100,000
// subjects. So a long list is read one mailbox at a time. Only if that misses subjects, because mail waits for PIDs
// without a mailbox, is the list read in one piece.
func (s *Store) infoWithSubjects(ctx context.Context, mail jetstream.Stream) (*jetstream.StreamInfo, error) {
	if err := conn.CheckBeforeRequest(ctx, s.nc); err != nil {
		return nil, err
	}
	info, err := mail.Info(ctx)
	if err != nil {
		return nil, err
	}
	perSubject := uint64(len(s.cfg.Mail) + 2*names.MaxLen + len(`"":1000000,`))
	if info.State.NumSubjects*perSubject+replyOverhead <= uint64(s.nc.MaxPayload()) {
		return mail.Info(ctx, jetstream.WithSubjectFilter(s.cfg.Mail))
	}
	subjects, fewest := map[string]uint64{}, info.State.NumSubjects
	consumers := mail.ConsumerNames(ctx)
	for name := range consumers.Name() { // read to the end even after an error, so that the goroutine of nats.go exits
		pid, isMailbox := strings.CutPrefix(name, boxPrefix)
		if !isMailbox || err != nil {
			continue
		}
		info, err = mail.Info(ctx, jetstream.WithSubjectFilter(strings.TrimSuffix(s.cfg.Mail, "*.*")+pid+".*"))
		if err == nil {
			maps.Copy(subjects, info.State.Subjects)
			fewest = min(fewest, info.State.NumSubjects)
		}
	}
	if err := cmp.Or(err, consumers.Err()); err != nil {
		return nil, err
	}
	if uint64(len(subjects)) < fewest {
		return mail.Info(ctx, jetstream.WithSubjectFilter(s.cfg.Mail))
	}
	info.State.Subjects = subjects
	return info, nil
}

// Quota returns the number of records on subject in the mail stream, and the limit for them.
func (s *Store) Quota(ctx context.Context, subject string) (records, limit int, err error) {
	mail, err := s.mailStream()
	if err != nil {
		return 0, 0, err
	}
	if err := conn.CheckBeforeRequest(ctx, s.nc); err != nil {
		return 0, 0, err
	}
	info, err := mail.Info(ctx, jetstream.WithSubjectFilter(subject))
	if err != nil {
		return 0, 0, s.explainDenied("STREAM.INFO."+s.mailName(), err)
	}
	return int(info.State.Subjects[subject]), int(info.Config.MaxMsgsPerSubject), nil
}

// retryIfUnanswered calls read, and begins to retry beside it if it has not returned after
// requestTimeout, because a server that stops drops its requests. The first call continues, since
// on a slow link it may need longer than any retry gets. Its result counts unless a retry succeeds.
func retryIfUnanswered[T any](ctx context.Context, s *Store, read func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var (
		retrying sync.WaitGroup
		retried  T
		retryErr error
	)
	retrying.Go(func() {
		if retryErr = pause.For(ctx, requestTimeout); retryErr != nil {
			return
		}
		retryErr = s.retry(ctx, func(ctx context.Context) (err error) {
			retried, err = read(ctx)
			return err
		})
		if retryErr == nil {
			cancel() // ends the first call
		}
	})

	result, err := read(ctx)
	cancel()
	retrying.Wait()
	if retryErr == nil {
		return retried, nil
	}
	return result, err
}
