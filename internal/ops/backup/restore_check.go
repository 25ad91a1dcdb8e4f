package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/protocol/level"
)

const (
	// maxClockSkew is how far this machine's clock may be behind the backup without a warning.
	maxClockSkew = time.Minute
	// bystanderTimeout limits the reading of a stream that the restore does not need.
	bystanderTimeout = 2 * time.Second
)

// Check returns an error if this release cannot open the saved fabric, or if keep is no valid value
// of [Target.Keep].
func (f *File) Check(keep []string) error {
	if f.Level > level.Build {
		return fmt.Errorf("%w: its protocol level %d needs a newer fabric-node, such as its writer %.100q", ErrFile, f.Level, f.Writer)
	}
	for _, name := range keep {
		switch s := f.Stream(name); {
		case s == nil:
			return fmt.Errorf("%w: --keep names %q, which is not in the backup", ErrNoStream, name)
		case f.isBucket(s):
			return fmt.Errorf("%w: --keep cannot name the fabric's bucket", ErrOption)
		}
	}
	return nil
}

// CheckFile has the checks of [Restore] that need no server.
func (to Target) CheckFile(f *File) error {
	if names.Bucket(to.Fabric.Cluster, cmp.Or(to.Fabric.Env, fabric.DefaultEnv)) != f.Bucket {
		cluster, env, _ := names.SpaceOfBucketStream(f.Streams[0].Name)
		return fmt.Errorf("%w: it is of the fabric %s/%s, which cannot be renamed; check the file, -k and -e", ErrFile, cluster, env)
	}
	return f.Check(to.Keep)
}

// checkServers refuses a restore that cannot succeed, and warns of what it will not restore
// exactly.
func (r *restore) checkServers(ctx context.Context) error {
	account, err := readAccount(ctx, r.Client)
	if err != nil {
		return err
	}
	if !canRestore(account) {
		return ErrOldServer
	}
	if err := r.findLeftovers(ctx); err != nil {
		return err
	}
	if r.alreadyCopied {
		r.Warn("an interrupted run has already restored this backup, so this one only finishes it, and changes no data or replicas; " +
			"if the fabric has been used since and shall go back again, see " + inTheWaySection)
		return nil
	}

	warnOfSmallTier(account, r.streams, r.Warn)
	if err := r.checkKeptStreams(ctx); err != nil {
		return err
	}
	if err := r.chooseReplicas(ctx); err != nil {
		return err
	}
	if time.Until(r.file.Time) > maxClockSkew {
		r.Warn("this machine's clock is behind the time of the backup, so fencing tokens may repeat; "+
			"before you start a process, run this with the true time in microseconds: %s", r.Advice.Command("fabric repair --min-token TOKEN"))
	}
	for _, s := range r.streams {
		// The connection's limit may be lower than that of the servers, so this is no refusal.
		if size := r.file.summaries[s].largest; size > r.Client.Conn.MaxPayload() {
			r.Warn("stream %s has a message of %d bytes; if the restore fails, raise the servers' max_payload to that", s.Name, size)
		}
	}
	return r.warnOfBystanders(ctx)
}

func (r *restore) checkKeptStreams(ctx context.Context) error {
	for _, name := range r.Keep {
		info, kind, err := r.Client.Inspect(ctx, name, streamcopy.Restore)
		switch {
		case err != nil:
			return fmt.Errorf("stream %s: %w", name, err)
		case kind == streamcopy.Absent:
			return fmt.Errorf("%w: --keep names %s, which these servers do not have", ErrNoStream, name)
		case kind != streamcopy.Unmarked:
			return fmt.Errorf("stream %s is from an unfinished restore, and may lack messages: remove it from --keep", name)
		}

		saved := r.file.Stream(name)
		if saved.survivesAs(info) {
			r.Note("keeping stream %s, with %d messages up to sequence %d", name, info.State.Messages, info.State.LastSeq)
		} else {
			r.Warn("keeping stream %s with its %d messages, although it was recreated or rolled back after the backup; "+
				"its %d saved messages are not restored, so keep the file", name, info.State.Messages, saved.Messages)
		}
	}
	return nil
}

// chooseReplicas checks that the servers can hold the replicas, and sets the default of a
// standalone server.
func (r *restore) chooseReplicas(ctx context.Context) error {
	most := 1
	for _, s := range r.streams {
		most = max(most, r.replicasOf(s))
	}
	if most == 1 {
		return nil
	}

	err := r.Client.ProbeReplicas(ctx, r.probeName(), most)
	_, refused := errors.AsType[*jetstream.APIError](err)
	switch {
	case err == nil:
		return nil
	case jsapi.HasCode(err, jsapi.ReplicasAlone) && r.Replicas == 0:
		r.Replicas = 1
		r.Note("this is a standalone server, so each stream gets one replica instead of up to %d", most)
		return nil
	case jsapi.HasCode(err, jsapi.ReplicasAlone, jsapi.NoPeers, jsapi.NoTier), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("these servers cannot hold %d replicas (%v): start the missing servers, or name another number with --replicas", most, err)
	case refused: // the copies of an interrupted run may use up a limit of the account
		return nil
	}
	return fmt.Errorf("check that %d replicas are possible: %w", most, err)
}

func (r *restore) probeName() string { return r.file.Bucket + "_restore_probe" }

// warnOfBystanders warns of existing streams that the restore leaves alone, but that affect the
// restored fabric or are affected by it.
func (r *restore) warnOfBystanders(ctx context.Context) error {
	existing, err := r.Client.ListStreams(ctx)
	for _, name := range existing {
		if slices.Contains(r.leftovers, name) || name == names.HistoryStream(r.file.Bucket) {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, bystanderTimeout)
		info, _ := r.Client.ReadStream(limited, name) // another team's offline stream must not stop us
		cancel()
		progress.Report(ctx)

		origins, _ := info.Config.Origins()
		followsRestored := slices.ContainsFunc(origins, r.isRestored)
		switch {
		case followsRestored && info.Config.HasSources():
			r.Warn("%s", streamcopy.SourcesWarning(name))
		case followsRestored:
			r.Warn("stream %s mirrors a restored stream, and may be ahead of it; check that it receives new messages", name)
		case streamcopy.Restore.IsOn(info.Config):
			r.Warn("stream %s is from the unfinished restore of another backup, and may lack messages; check it before you use it", name)
		case slices.Contains(ownStreams(r.file.Bucket), name) && r.file.Stream(name) == nil:
			r.Note("keeping stream %s, which the fabric did not have at the time of the backup", name)
		}
	}
	return err
}
