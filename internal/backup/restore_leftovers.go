package backup

// This file decides which existing streams a restore may delete, and what it advises for the others.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/bucketkey"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/progress"
	"github.com/natsfabric/natsfabric/internal/streamcopy"
)

// findLeftovers sets leftovers and alreadyCopied. The error wraps [ErrExists] if any other stream
// is in the way.
func (r *restore) findLeftovers(ctx context.Context) error {
	existing, err := r.Client.ListStreams(ctx)
	if err != nil {
		return err
	}

	r.leftovers = nil
	var conflicts []string
	for _, s := range r.streams {
		if !slices.Contains(existing, s.Name) {
			continue
		}
		info, kind, err := r.Client.Inspect(ctx, s.Name, streamcopy.Restore)
		progress.Report(ctx)
		switch {
		case err != nil:
			return fmt.Errorf("stream %s: %w", s.Name, err)
		case r.isLeftover(info, kind):
			r.leftovers = append(r.leftovers, s.Name)
		case r.file.isBucket(s):
			return r.checkUsedBucket(ctx, info)
		default:
			conflicts = append(conflicts, r.describeConflict(s, info, kind))
		}
	}
	if len(conflicts) > 0 {
		return fmt.Errorf("%w:\n%s", ErrExists, strings.Join(conflicts, "\n"))
	}

	if slices.Contains(existing, r.probeName()) {
		return r.Client.DeleteStream(ctx, r.probeName())
	}
	return nil
}

// isLeftover reports whether a stream has nothing that the restore does not create again.
func (r *restore) isLeftover(info streamcopy.StreamInfo, kind streamcopy.Kind) bool {
	if kind != streamcopy.UsedCopy {
		return kind != streamcopy.Unmarked
	}

	// No client can publish to a stream without subjects, so its new messages are from its origins.
	origins, external := info.Config.Origins()
	hasOtherOrigin := external || slices.ContainsFunc(origins, func(name string) bool { return !r.isRestored(name) })
	return info.Config["subjects"] == nil && !hasOtherOrigin
}

// deleteLeftover checks a copy again before it deletes it, because a client may have published.
func (r *restore) deleteLeftover(ctx context.Context, name string) error {
	info, kind, err := r.Client.Inspect(ctx, name, streamcopy.Restore)
	if err != nil {
		return err
	}
	if !r.isLeftover(info, kind) {
		return fmt.Errorf("%w, and a program has begun to use the stream: stop that program", ErrExists)
	}
	return r.Client.DeleteStream(ctx, name)
}

// checkUsedBucket returns an error, unless this backup was restored to the bucket and only the
// last steps are missing.
func (r *restore) checkUsedBucket(ctx context.Context, info streamcopy.StreamInfo) error {
	var opening kv.Entry
	err := retryRead(ctx, func(ctx context.Context) (err error) {
		opening, err = newBucket(r.Client, r.file.Bucket).Get(ctx, bucketkey.Open)
		return err
	})
	if err != nil {
		return err
	}
	if streamcopy.Restore.CompleteVersion(info.Config) == r.version() && !kv.IsRestoreLock(opening) {
		r.alreadyCopied = true
		return nil
	}
	return r.explainExistingFabric(ctx, info)
}

// explainExistingFabric advises a deletion only if all of the fabric is younger than the backup. A
// move or a migration gives the original a new bucket, but its history or its records stay old.
func (r *restore) explainExistingFabric(ctx context.Context, bucket streamcopy.StreamInfo) error {
	if bucket.Created.Equal(r.streams[0].Created) {
		return fmt.Errorf("%w, and these servers still have the fabric from which the backup was made; for a drill, name another server", ErrExists)
	}

	for _, name := range names.Streams(r.file.Bucket) {
		info, err := r.Client.ReadStream(ctx, name)
		if streamcopy.IsNotFound(err) {
			continue
		}
		if err != nil {
			return fmt.Errorf("stream %s: %w", name, err)
		}
		if r.predatesBackup(info) {
			return fmt.Errorf("%w, and the fabric on these servers may be the original or an earlier restore, because its stream %s is older than the backup; "+
				"for a drill, name another server, and otherwise see \"A fabric that is in the way\" in docs/reference/backups.md", ErrExists, name)
		}
	}
	return fmt.Errorf("%w, and these servers have had a fabric of this name since %s; if your processes have recreated it after a loss, "+
		"stop them, back it up under a new name, and then delete it with all its data: %s",
		ErrExists, bucket.Created.UTC().Format(time.RFC3339), r.Advice.Command("fabric delete"))
}

func (r *restore) predatesBackup(info streamcopy.StreamInfo) bool {
	return info.Created.Before(r.file.Time) || info.State.Messages > 0 && info.State.FirstTime.Before(r.file.Time)
}

func (r *restore) describeConflict(s *Stream, info streamcopy.StreamInfo, kind streamcopy.Kind) string {
	remove := r.Advice.NATS("stream rm %s", s.Name)
	switch {
	case kind == streamcopy.UsedCopy:
		return fmt.Sprintf("stream %s is from an unfinished restore, and has received messages since, from clients or from its own schedules; "+
			"stop its publishers, save the new messages that you need, and delete it: %s", s.Name, remove)
	case info.Created.Equal(s.Created), r.predatesBackup(info):
		return fmt.Sprintf("stream %s has survived, with %d messages; name it with --keep", s.Name, info.State.Messages)
	}
	return fmt.Sprintf("stream %s was recreated, and has %d messages; name it with --keep to do without the %d saved ones, or delete it and its messages: %s",
		s.Name, info.State.Messages, s.Messages, remove)
}
