package kv

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/bucketkey"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// The recorder is a stream that keeps the bucket's history: see docs/internals/decisions/history.md.
const (
	// RecordAge is how long a record is kept. A process may lead for months, and the recorder has only one record
	// of that.
	RecordAge = 365 * 24 * time.Hour
	// RecordBytes is how large the recorder may become. JetStream reserves this storage.
	RecordBytes = 64 << 20
	// minRecordBytes is the size of the recorder if there is no space for more, or if the bucket needs the
	// space.
	minRecordBytes = 1 << 20
	// spareBytes is the storage that the recorder leaves free for the bucket and the streams of durable
	// messages.
	spareBytes = 448 << 20
	// recordStepBytes is how much a recorder grows at a time on a small server. spareBytes has room
	// for one step each of 56 fabrics.
	recordStepBytes = 8 << 20
	// ampleBytes is the free storage above which as many fabrics can take RecordBytes in one step.
	ampleBytes = spareBytes / recordStepBytes * RecordBytes
)

// recordedKeys are the keys that the recorder keeps: the record that opens the bucket, claims, views with
// their pages, evictions, and the periods in which members had no lease. It keeps neither renewals, member
// records and locks, which change often and explain little, nor users' data.
var recordedKeys = []string{
	bucketkey.Open, bucketkey.AllClaims, bucketkey.AllViews, bucketkey.AllEvictions, bucketkey.AllLapses, bucketkey.AllViewPages,
}

// recorderOf returns the name of the recorder of a bucket.
func recorderOf(bucket string) string { return bucket + "_history" }

// recorderConfig returns the settings of the recorder. It has a source instead of being a mirror, because a
// mirror uses the bucket's revisions as its sequence numbers. A recreated bucket skips millions of
// revisions, and a cluster would write one entry for each of them.
//
// The recorder is not compressed. After a crash, nats-server 2.15.3 can append uncompressed records to a
// compressed file. It then cannot read the file, and permanently reports itself as unhealthy.
func (b *Bucket) recorderConfig(replicas int, size int64) jetstream.StreamConfig {
	source := &jetstream.StreamSource{Name: b.stream()}
	for _, key := range recordedKeys {
		source.SubjectTransforms = append(source.SubjectTransforms, jetstream.SubjectTransformConfig{Source: "$KV." + b.cfg.Name + "." + key})
	}
	return jetstream.StreamConfig{
		Name:              recorderOf(b.cfg.Name),
		Description:       "natsfabric: what happened in one fabric; it can be deleted at any time",
		Sources:           []*jetstream.StreamSource{source},
		Storage:           jetstream.FileStorage,
		Replicas:          replicas,
		MaxAge:            RecordAge,
		MaxMsgs:           -1,
		MaxBytes:          size,
		MaxMsgSize:        -1,
		MaxMsgsPerSubject: -1,
		MaxConsumers:      -1,
		Discard:           jetstream.DiscardOld,
		DenyDelete:        true,
		DenyPurge:         true,
		AllowDirect:       true,
	}
}

// InspectRecorder reads the state and the settings of the recorder's stream. The error wraps [ErrNoBucket] if there
// is no recorder.
func (b *Bucket) InspectRecorder(ctx context.Context) (*jetstream.StreamInfo, error) {
	info := new(jetstream.StreamInfo)
	if err := b.callAPI(ctx, verbInfo+recorderOf(b.cfg.Name), "", info); err != nil {
		return nil, fmt.Errorf("recorder of %s: %w", b.cfg.Name, err)
	}
	return info, nil
}

// errTooFewStreams means that the account's limit leaves no stream for a recorder.
var errTooFewStreams = errors.New("the account allows too few streams for a recorder in addition to those of durable messages: raise max_streams")

// EnsureRecorder creates the recorder if there is none, and sets its size. If size is 0, a new recorder gets
// RecordBytes if that leaves enough space for other streams, and otherwise 1 MiB. If size is not 0, the
// recorder gets that size, but at least 1 MiB, and EnsureRecorder fails if there is not enough space.
func (b *Bucket) EnsureRecorder(ctx context.Context, size int64) error {
	account, err := b.Account(ctx)
	if err != nil {
		return err
	}
	have, err := b.InspectRecorder(ctx)
	if errors.Is(err, ErrNoBucket) {
		have, err = b.createRecorder(ctx, account)
	}
	if err != nil || size == 0 && len(have.Config.Sources) > 0 && have.Config.MaxBytes > minRecordBytes {
		return err
	}
	if size == 0 {
		size = b.chooseRecorderSize(ctx, account, have.Config)
	}
	cfg := b.recorderConfig(have.Config.Replicas, max(size, minRecordBytes))

	// Retry after a timeout, because a new recorder has no source until this update.
	unanswered := func(err error) bool { return apiErrorOf(err) == nil }
	return pause.Retry(ctx, unanswered, func() error { return b.updateRecorder(ctx, have.Config, cfg) })
}

// updateRecorder changes the recorder's settings from have to want.
func (b *Bucket) updateRecorder(ctx context.Context, have, want jetstream.StreamConfig) error {
	err := b.setRecorder(ctx, verbUpdate, want)
	if e := apiErrorOf(err); e != nil && e.lacksStorage() && isLeftReservation(have) && want.MaxBytes <= have.MaxBytes {
		return fmt.Errorf("%w; the server has reserved more than it has, and refuses all updates; delete the empty history with: %s",
			err, advice.Target{}.NATS("stream rm %s", have.Name))
	}
	return err
}

// isLeftReservation reports whether a recorder is still the one with which a process of release
// 0.6.0 or earlier has tested the server's storage, before that process was killed.
func isLeftReservation(cfg jetstream.StreamConfig) bool {
	return len(cfg.Sources) == 0 && cfg.MaxBytes > RecordBytes
}

// sourcelessRecorderConfig returns the settings of a recorder without its source. They are used while the
// size is being chosen, because the server sets up a source again after each change.
func (b *Bucket) sourcelessRecorderConfig(replicas int, size int64) jetstream.StreamConfig {
	cfg := b.recorderConfig(replicas, size)
	cfg.Sources, cfg.Subjects = nil, []string{b.cfg.Feed + "._"} // a stream needs one of them; nobody uses this
	return cfg
}

// createRecorder creates a small recorder without a source, unless durable messages need the streams that
// the account still allows.
func (b *Bucket) createRecorder(ctx context.Context, account *jetstream.AccountInfo) (*jetstream.StreamInfo, error) {
	bucket, err := b.info(ctx)
	if err != nil {
		return nil, err
	}
	if LimitsOf(account, bucket.Config.Replicas).Streams <= len(mailStreams(b.cfg.Name)) {
		if err := b.checkStreamQuota(ctx, bucket.Config.Replicas); err != nil {
			return nil, err
		}
	}
	cfg, err := CreateStream(b.sourcelessRecorderConfig(bucket.Config.Replicas, minRecordBytes), 0, func(cfg jetstream.StreamConfig) error {
		return b.setRecorder(ctx, verbCreate, cfg)
	})
	if e := apiErrorOf(err); e != nil && e.ErrCode == codeNameInUse {
		return b.InspectRecorder(ctx) // another process has created it
	}
	return &jetstream.StreamInfo{Config: cfg}, err
}

// checkStreamQuota returns nil if the account allows one more stream in addition to those that durable
// messages still need.
func (b *Bucket) checkStreamQuota(ctx context.Context, replicas int) error {
	missing := 0
	for _, stream := range mailStreams(b.cfg.Name) { // before reading the account, so that a stream created meanwhile counts twice rather than not at all
		if b.callAPI(ctx, verbInfo+stream, "", new(jetstream.StreamInfo)) != nil {
			missing++
		}
	}
	account, err := b.Account(ctx)
	if err == nil && LimitsOf(account, replicas).Streams <= missing {
		return errTooFewStreams
	}
	return err
}

// chooseRecorderSize returns how large the recorder may be.
//
// The test of the storage reserves nothing, so fabrics that are created at the same moment all pass
// it, and together they could fill a small server. There the recorder grows in steps, with a test
// before each, so that they take at most one step each from spareBytes.
func (b *Bucket) chooseRecorderSize(ctx context.Context, account *jetstream.AccountInfo, have jetstream.StreamConfig) int64 {
	limits := LimitsOf(account, have.Replicas)
	fits := func(size int64) bool {
		return size <= limits.Bytes && b.recorderWouldFit(ctx, have.Replicas, min(size, limits.StreamBytes))
	}
	full := min(RecordBytes, limits.StreamBytes)
	if fits(ampleBytes) {
		return full
	}

	size := int64(minRecordBytes)
	if have.MaxBytes <= full {
		size = max(size, have.MaxBytes) // continue an attempt that has timed out
	}
	for size < full && fits(RecordBytes+spareBytes) {
		// Change only the size, so that a recorder that has its source goes on recording.
		have.MaxBytes = min(size+recordStepBytes, full)
		if b.setRecorder(ctx, verbUpdate, have) != nil {
			break
		}
		size = have.MaxBytes
	}
	return size
}

// recorderWouldFit reports whether the server has the storage for a recorder of that size. It
// reserves nothing, because other programs' streams would be refused meanwhile.
//
// The account reports its limits, but the servers do not, and JetStream has no dry run. So this
// requests an update that JetStream must refuse, because it claims the subjects of the bucket.
// JetStream checks the storage first, so the reason for the refusal is the answer. If the bucket has
// just been deleted, the update succeeds, and the caller's next one undoes it.
func (b *Bucket) recorderWouldFit(ctx context.Context, replicas int, size int64) bool {
	cfg := b.sourcelessRecorderConfig(replicas, size)
	cfg.Subjects = b.streamConfig(replicas, time.Now()).Subjects
	timedOut := func(err error) bool { return errors.Is(err, context.DeadlineExceeded) }
	e := apiErrorOf(pause.Retry(ctx, timedOut, func() error { return b.setRecorder(ctx, verbUpdate, cfg) }))
	return e != nil && e.ErrCode == codeSubjectOverlap
}

// setRecorder creates or updates the recorder.
func (b *Bucket) setRecorder(ctx context.Context, verb string, cfg jetstream.StreamConfig) error {
	if err := b.configure(ctx, verb, cfg, new(jetstream.StreamInfo)); err != nil {
		return fmt.Errorf("recorder %s of %d MiB: %w", cfg.Name, cfg.MaxBytes>>20, err)
	}
	return nil
}

// RepairRecorder corrects a recorder that an older release has created, and returns the differences. It
// turns compression off, which takes effect when a server restarts, frees a reservation that was
// left behind, and adds the keys that this release records. If replicas is not 0, the recorder gets
// that many replicas. With dry, it changes nothing. It does nothing if there is no recorder, or if
// the user lacks the permission to read its settings.
func (b *Bucket) RepairRecorder(ctx context.Context, replicas int, dry bool) ([]*ConfigError, error) {
	info, err := b.InspectRecorder(ctx)
	if errors.Is(err, ErrNoBucket) || errors.Is(err, ErrPermission) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var found []*ConfigError
	cfg, keys := info.Config, 0
	if cfg.Compression != jetstream.NoCompression {
		found = append(found, &ConfigError{b.cfg.Name, "compression of " + cfg.Name, "none", "s2"})
		cfg.Compression = jetstream.NoCompression
	}
	if isLeftReservation(cfg) {
		found = append(found, &ConfigError{b.cfg.Name, "max_bytes of " + cfg.Name, int64(RecordBytes), cfg.MaxBytes})
		cfg.MaxBytes = RecordBytes
	}
	if replicas != 0 && cfg.Replicas != replicas {
		found = append(found, &ConfigError{b.cfg.Name, "num_replicas of " + cfg.Name, replicas, cfg.Replicas})
		cfg.Replicas = replicas
	}
	for _, source := range cfg.Sources {
		keys += len(source.SubjectTransforms)
	}
	if keys < len(recordedKeys) {
		found = append(found, &ConfigError{b.cfg.Name, "kinds of records in " + cfg.Name, len(recordedKeys), keys})
		cfg.Sources, cfg.Subjects = b.recorderConfig(0, 0).Sources, nil
		if bucket, err := b.info(ctx); err == nil && keys > 0 { // the server would copy the present records once more
			cfg.Sources[0].OptStartSeq = bucket.State.LastSeq + 1
		}
	}
	if dry || len(found) == 0 {
		return found, nil
	}
	return found, b.updateRecorder(ctx, info.Config, cfg)
}

// shrinkRecorder shrinks the recorder to minRecordBytes, so that there is space to create the bucket. It
// reports whether it has freed any storage.
func (b *Bucket) shrinkRecorder(ctx context.Context) bool {
	info, err := b.InspectRecorder(ctx)
	if err != nil || info.Config.MaxBytes <= minRecordBytes {
		return false
	}
	err = b.setRecorder(ctx, verbUpdate, b.recorderConfig(info.Config.Replicas, minRecordBytes))
	b.logger.Warn("shrinking the history to make space for the bucket", "bucket", b.cfg.Name, "err", err)
	return err == nil
}
