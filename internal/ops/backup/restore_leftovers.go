package backup

// This file decides which existing streams a restore may delete, and what it advises for the
// others.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// inTheWaySection has the steps for data that a message must not advise deleting.
const inTheWaySection = `"A fabric that is in the way" in docs/reference/backups.md`

// findLeftovers sets leftovers and alreadyCopied. The error wraps [ErrExists] if any other stream
// is in the way. Otherwise it deletes the empty probe that an interrupted check may have left.
func (r *restore) findLeftovers(ctx context.Context) error {
	existing, err := r.Client.ListStreams(ctx)
	if err != nil {
		return err
	}

	r.leftovers = nil
	var conflicts []error
	for _, s := range r.streams {
		if !slices.Contains(existing, s.Name) {
			continue
		}
		info, kind, err := r.inspect(ctx, s.Name)
		progress.Report(ctx)
		switch {
		case err != nil:
			return fmt.Errorf("stream %s: %w", s.Name, err)
		case r.isLeftover(info, kind):
			r.leftovers = append(r.leftovers, s.Name)
		case r.file.isBucket(s) && streamcopy.Restore.CompleteVersion(info.Config) == r.version():
			r.alreadyCopied = true
			return nil
		case r.file.isBucket(s):
			return r.explainExistingFabric(ctx, info)
		default:
			conflicts = append(conflicts, fmt.Errorf("%w, and %s", ErrExists, r.describeConflict(s, info, kind)))
		}
	}
	if len(conflicts) > 0 {
		return errors.Join(conflicts...)
	}

	if slices.Contains(existing, r.probeName()) {
		return r.Client.DeleteStream(ctx, r.probeName())
	}
	return nil
}

// inspect counts the bucket as unused for as long as it is locked. A process that was not stopped
// can write a report to it, but holds no lease with which it could store data.
func (r *restore) inspect(ctx context.Context, name string) (streamcopy.StreamInfo, streamcopy.Kind, error) {
	info, kind, err := r.Client.Inspect(ctx, name, streamcopy.Restore)
	if err != nil || kind != streamcopy.UsedCopy || name != r.streams[0].Name {
		return info, kind, err
	}
	err = retryRead(ctx, func(ctx context.Context) error {
		opening, err := newBucket(r.Client, r.file.Bucket).Get(ctx, bucketkey.Open)
		if kv.IsRestoreLock(opening) {
			kind = streamcopy.UnusedCopy
		}
		return err
	})
	return info, kind, err
}

// isLeftover reports whether a stream has nothing that the restore does not create again.
func (r *restore) isLeftover(info streamcopy.StreamInfo, kind streamcopy.Kind) bool {
	if kind == streamcopy.Unmarked { // programs create their streams again after a loss
		return info.IsUnused() && info.Config.Text("name") != r.streams[0].Name
	}
	if kind != streamcopy.UsedCopy {
		return true
	}

	// No client can publish to a stream without subjects, so its new messages are from its origins.
	origins, external := info.Config.Origins()
	hasOtherOrigin := external || slices.ContainsFunc(origins, func(name string) bool { return !r.isRestored(name) })
	return info.Config["subjects"] == nil && !hasOtherOrigin
}

// deleteLeftover checks a copy again before it deletes it, because a client may have published.
func (r *restore) deleteLeftover(ctx context.Context, name string) error {
	info, kind, err := r.inspect(ctx, name)
	if err != nil {
		return err
	}
	if !r.isLeftover(info, kind) {
		return fmt.Errorf("%w, and a program has begun to use the stream: stop that program", ErrExists)
	}

	if kind == streamcopy.Unmarked && info.State.Consumers > 0 {
		r.Warn("stream %s has never held a message, so it is replaced, and its consumers by the saved ones; "+
			"restart the programs that read it", name)
	}
	return r.Client.DeleteStream(ctx, name)
}

// explainExistingFabric advises a deletion only if all of the fabric is younger than the backup. A
// move or a migration gives the original a new bucket, but its history or its records stay old.
func (r *restore) explainExistingFabric(ctx context.Context, bucket streamcopy.StreamInfo) error {
	if r.streams[0].survivesAs(bucket) {
		return fmt.Errorf("%w, and these servers still have the fabric from which the backup was made; for a drill, name another server, "+
			"and otherwise see %s", ErrExists, inTheWaySection)
	}

	for _, name := range names.Streams(r.file.Bucket) {
		info, err := r.Client.ReadStream(ctx, name)
		if streamcopy.IsNotFound(err) {
			continue
		}
		if err != nil {
			return fmt.Errorf("stream %s: %w", name, err)
		}
		if info.Created.Before(r.file.Time) || r.hasOlderMessages(info) {
			return fmt.Errorf("%w, and the fabric on these servers may be the original or an earlier restore, because its stream %s is older than the backup; "+
				"for a drill, name another server, and otherwise see "+inTheWaySection, ErrExists, name)
		}
	}
	return fmt.Errorf("%w, and these servers have had a fabric of this name since %s; if your processes have recreated it after a loss, "+
		"stop them, back it up under a new name, and then delete it with all its data: %s",
		ErrExists, bucket.Created.UTC().Format(time.RFC3339), r.Advice.Command("fabric delete"))
}

// hasOlderMessages reports whether a stream has messages from before the backup.
func (r *restore) hasOlderMessages(info streamcopy.StreamInfo) bool {
	return info.State.Messages > 0 && info.State.FirstTime.Before(r.file.Time)
}

func (r *restore) describeConflict(s *Stream, info streamcopy.StreamInfo, kind streamcopy.Kind) string {
	remove := r.Advice.NATS("stream rm %s", s.Name)
	switch {
	case kind == streamcopy.UsedCopy:
		return fmt.Sprintf("stream %s is from an unfinished restore, and has received messages since, from clients or from its own schedules; "+
			"stop its publishers, save the new messages that you need, and delete it: %s", s.Name, remove)
	case s.survivesAs(info):
		return fmt.Sprintf("stream %s has survived, with %d messages; name it with --keep", s.Name, info.State.Messages)
	case r.hasOlderMessages(info):
		return fmt.Sprintf("stream %s was copied or rolled back, and has %d messages where the backup has %d; name it with --keep, "+
			"or see "+inTheWaySection, s.Name, info.State.Messages, s.Messages)
	}
	return fmt.Sprintf("stream %s was recreated, and has %d messages; name it with --keep to do without the %d saved ones, or delete it and its messages: %s",
		s.Name, info.State.Messages, s.Messages, remove)
}
