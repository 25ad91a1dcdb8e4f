package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

const (
	// StallTimeout is how long a backup, and the checks of a restore, should wait without progress.
	// It allows for several elections.
	StallTimeout = 30 * time.Second

	// restoreAPILevel is the level of JetStream's API in nats-server 2.15. The connection's version
	// would not do, because JetStream may run behind a leaf node.
	restoreAPILevel = 5
)

// A Printf receives a message for the user.
type Printf func(format string, args ...any)

func readAccount(ctx context.Context, c streamcopy.Client) (jetstream.AccountInfo, error) {
	var account jetstream.AccountInfo
	err := c.Retry(ctx, "INFO", nil, &account)
	if errors.Is(err, nats.ErrNoResponders) {
		return account, fmt.Errorf("no server replies to %s: %w", c.Subject("INFO"), kv.ErrNoJetStream)
	}
	return account, err
}

// canRestore reports whether the account's servers know the snapshots that a restore sends.
func canRestore(account jetstream.AccountInfo) bool { return account.API.Level >= restoreAPILevel }

// warnOfSmallTier warns if the account's tiers refuse a stream with one replica, with which a
// restore creates it. It ignores what the tier holds now, which may be these very streams.
func warnOfSmallTier(account jetstream.AccountInfo, streams []*Stream, warn Printf) {
	if len(account.Tiers) == 0 {
		return
	}
	empty := jetstream.AccountInfo{Tiers: map[string]jetstream.Tier{"R1": {Limits: account.Tiers["R1"].Limits}}}
	limits := kv.LimitsOf(&empty, 1)

	for _, s := range streams {
		needed := max(1, s.Config.Int("max_bytes"))
		if s.Config.Text("storage") == "file" && needed > min(limits.Bytes, limits.StreamBytes) {
			warn("a restore creates each stream with one replica, but this account's tier R1 is missing or too small for stream %s; "+
				"have that tier added or raised", s.Name)
			return
		}
	}
}

func newBucket(c streamcopy.Client, name string) *kv.Bucket {
	return kv.New(c.Conn, kv.Config{Name: name, Domain: c.Domain, Logger: slog.New(slog.DiscardHandler)})
}

// retryRead repeats a read of the bucket until ctx ends, while the bucket has no leader.
func retryRead(ctx context.Context, read func(context.Context) error) error {
	unanswered := func(err error) bool { return errors.Is(err, context.DeadlineExceeded) || kv.IsNoLeader(err) }
	return pause.Retry(ctx, unanswered, func() error { return read(kv.WithReadTimeout(ctx, StallTimeout)) })
}
