package fabric

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// RaiseTokens makes all fencing tokens that the fabric issues from now on higher than minToken. It
// is for a restore from a backup that no process has survived, after which tokens would repeat. It
// returns the highest token that the restored bucket can have issued before the call.
//
// Start the fabric's processes only after RaiseTokens has succeeded, because after an error they
// may get lower tokens. The call is idempotent, and a retry continues where the last one ended.
//
// RaiseTokens makes one write for each token that it skips, and then keeps the bucket closed for the
// fabric's longest lease, which ends all terms, shares and locks. It returns a [*ConfigError] if it
// would have to skip more than ten million. With dry, it only checks that.
//
// RaiseTokens connects as Join would with cfg. The user needs the permissions of [RoleAdmin].
//
// This is an administration function, which "fabric-node fabric repair --min-token" also offers.
func RaiseTokens(ctx context.Context, cfg Config, minToken uint64, dry bool) (highest uint64, err error) {
	cfg.Lease = MinLease // a longer one would raise the fabric's longest lease
	err = withAdminConn(ctx, cfg, "raise the fencing tokens of", nil, func(a adminConn) (err error) {
		if a.cfg.Role < RoleAdmin {
			return &ConfigError{"Role", "only an admin may raise the tokens"}
		}

		highest, err = a.bucket.RaiseRevision(ctx, minToken, dry)
		if gap, ok := errors.AsType[*kv.RevisionGapError](err); ok {
			return &ConfigError{"MinToken", gap.Error() + ": check that the token is from this fabric; if it is, restore a newer backup, " +
				"or delete the bucket with all its records, because the tokens of a new one start at the Unix time in microseconds"}
		}
		return err
	})
	return highest, err
}

// GrowBucket raises the size limit of the fabric's bucket to bytes, and returns the change. Members
// may be running. With dry, it only returns what it would change. It refuses to set or lower a
// limit, with a [*ConfigError], because the server would delete the records that do not fit.
//
// GrowBucket connects as Join would with cfg. The user needs the permissions of [RoleAdmin].
//
// This is an administration function, which "fabric-node fabric edit --bucket-bytes" also offers.
func GrowBucket(ctx context.Context, cfg Config, bytes int64, dry bool) (changes []BucketChange, err error) {
	err = withAdminConn(ctx, cfg, "grow the bucket of", nil, func(a adminConn) error {
		info, _, err := a.bucket.Inspect(ctx)
		if err != nil {
			return err
		}

		limit := info.Config.MaxBytes
		switch {
		case limit <= 0:
			return &ConfigError{"BucketBytes", "the bucket has no limit to raise"}
		case bytes < limit:
			return &ConfigError{"BucketBytes", fmt.Sprintf("%d is below the current limit of %d, which can only be raised", bytes, limit)}
		case bytes == limit:
			return nil
		}

		if !dry {
			if err := a.bucket.SetMaxBytes(ctx, bytes); err != nil {
				return err
			}
		}
		changes = []BucketChange{{Field: "max_bytes", Want: bytes, Got: limit}}
		return nil
	})
	return changes, err
}
