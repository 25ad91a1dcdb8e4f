package backup

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// A Target says where and how to restore a backup.
type Target struct {
	Client streamcopy.Client
	// Fabric names the fabric, and connects to the same servers in order to open the bucket.
	Fabric fabric.Config

	Replicas int      // of each stream; 0 for the saved number, or 1 on a standalone server
	Keep     []string // streams of the file that have survived, and stay as they are
	// Timeout limits a period without progress, if it is longer than the default of a step.
	Timeout time.Duration

	Advice advice.Target
	// Warn gets what is lost or changed, and Note what the restore waits for. Note must be safe
	// for concurrent use.
	Warn, Note Printf
}

// A restore is one run of [Restore].
type restore struct {
	Target
	file    *File
	streams []*Stream // those of the file that are not kept, with the bucket first

	// leftovers are the copies of an interrupted run and the streams that have never held a
	// message, with the bucket first.
	leftovers []string
	// alreadyCopied means that an interrupted run has restored all data, and unlocked the bucket.
	alreadyCopied bool
}

// Restore creates the streams of f, and returns when the fabric is open. Messages keep their times
// and sequences, except that the bucket's are above all earlier fencing tokens.
//
// It deletes only what an interrupted call has left, and streams that have never held a message.
// So after an error it can be called again.
// Unless the error wraps [ErrUnfinished], no data has changed.
func Restore(ctx context.Context, f *File, to Target) error {
	if err := to.CheckFile(f); err != nil {
		return err
	}

	r := &restore{Target: to, file: f}
	r.streams = slices.DeleteFunc(slices.Clone(f.Streams), func(s *Stream) bool { return slices.Contains(to.Keep, s.Name) })
	if err := progress.Run(ctx, max(to.Timeout, StallTimeout), r.checkServers); err != nil {
		return err
	}
	if err := progress.Run(ctx, max(to.Timeout, streamcopy.StallTimeout), r.run); err != nil {
		return fmt.Errorf("%w: %w", ErrUnfinished, err)
	}
	return nil
}

func (r *restore) run(ctx context.Context) error {
	for attempt := 1; !r.alreadyCopied; attempt++ {
		err := r.copyStreams(ctx)
		if err == nil {
			break
		}
		if !streamcopy.AwaitUnlisted(ctx, attempt, err) {
			return err
		}
		if err := r.findLeftovers(ctx); err != nil {
			return err
		}
	}
	return r.openFabric(ctx)
}

// copyStreams creates all streams. The server activates a stream even if its restore fails halfway,
// so the bucket has a lock that keeps processes out. It is created first and deleted last.
func (r *restore) copyStreams(ctx context.Context) error {
	for _, name := range slices.Backward(r.leftovers) {
		if err := r.deleteLeftover(ctx, name); err != nil {
			return fmt.Errorf("delete the earlier copy of %s: %w", name, err)
		}
	}

	bucket := r.streams[0]
	lockRev := firstRevision(bucket, time.Now())
	for _, s := range r.streams {
		contents := r.prepareContents(s)
		if s == bucket {
			contents = r.renumber(contents, lockRev)
		}
		if err := r.copyStream(ctx, s, contents); err != nil {
			return fmt.Errorf("stream %s: %w", s.Name, err)
		}
	}

	if err := r.Client.MarkComplete(ctx, bucket.Name, streamcopy.Restore, r.version()); err != nil {
		return err
	}
	return newBucket(r.Client, r.file.Bucket).ReleaseRestoreLock(ctx, lockRev, r.file.openRecord)
}

// version identifies the backup in the mark of the bucket.
func (r *restore) version() string { return r.file.Time.Format(time.RFC3339Nano) }

func (r *restore) copyStream(ctx context.Context, s *Stream, contents snapshot) error {
	sent := false
	deleteCopy := func() error { return r.deleteLeftover(ctx, s.Name) }
	err := r.Client.Create(ctx, streamcopy.Copy{
		Name:      s.Name,
		Replicas:  r.replicasOf(s),
		Consumers: contents.consumers,
		Delete:    deleteCopy,
		Send: func() error {
			if sent { // an attempt that has run out of space leaves a part of the stream
				if err := deleteCopy(); err != nil {
					return err
				}
			}
			sent = true
			return contents.send(ctx, r.Client)
		},
		OnSlowReplicas: func() {
			r.Note("waiting for %d replicas of %s, which can take a while; if a server is down, start it, or restore again with fewer --replicas", r.replicasOf(s), s.Name)
		},
	})

	deferred := r.deferredLimits(s)
	if err != nil || len(deferred) == 0 {
		return err
	}
	return r.Client.UpdateStream(ctx, s.Name, func(config streamcopy.Config) {
		for _, setting := range deferred {
			config[setting] = s.Config[setting]
		}
	})
}

func (r *restore) replicasOf(s *Stream) int {
	return cmp.Or(r.Replicas, int(s.Config.Int("num_replicas")))
}

// isRestored reports whether this restore creates the named stream.
func (r *restore) isRestored(name string) bool {
	return r.file.Stream(name) != nil && !slices.Contains(r.Keep, name)
}

// openFabric has the steps after the bucket is unlocked, which are idempotent. Processes may be
// using the fabric already. The bucket keeps its mark to the end, so that a later run gets here
// too.
func (r *restore) openFabric(ctx context.Context) error {
	for _, s := range r.streams[1:] {
		if err := r.Client.RemoveMark(ctx, s.Name, streamcopy.Restore); err != nil {
			return fmt.Errorf("stream %s: %w", s.Name, err)
		}
	}

	admin := r.Fabric
	admin.Role = fabric.RoleAdmin
	limited, cancel := context.WithTimeout(ctx, max(r.Timeout, StallTimeout))
	defer cancel()
	if err := fabric.Record(limited, admin, 0); err != nil && ctx.Err() == nil {
		r.Warn("the fabric records no history: %v; to retry: %s", err, r.Advice.Command("fabric edit --history"))
	}

	// The tokens are high enough already, so this only waits, and then opens the bucket.
	r.Note("the data is restored; waiting until all earlier leases have expired")
	progress.Describe(ctx, "still waiting for the fabric's longest lease")
	admin.Logger = slog.New(slog.DiscardHandler) // it would warn of that wait
	const minToken, dryRun = 1, false
	if _, err := fabric.RaiseTokens(ctx, admin, minToken, dryRun); err != nil {
		return err
	}
	return r.Client.RemoveMark(ctx, r.streams[0].Name, streamcopy.Restore)
}
