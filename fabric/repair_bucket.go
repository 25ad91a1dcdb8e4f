package fabric

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// RaiseTokens makes all fencing tokens that the fabric issues from now on higher than minToken, and
// keeps everything that is stored. It is for a bucket that was restored from a backup, or that
// something else has created. The current Unix time in microseconds is above all earlier tokens. It
// returns the highest token that the bucket can have issued before the call. If minToken is the
// current time in seconds or milliseconds, and so would raise nothing, the error is a
// [*ConfigError].
//
// Running processes lose their terms, shares and locks, and rejoin afterwards. Until RaiseTokens
// has succeeded, a process that starts may get lower tokens. The call is idempotent. If it is
// interrupted, nothing is lost, but the fabric may be unavailable until another call has finished
// the work.
//
// RaiseTokens usually moves the records: it copies them, deletes the bucket, and creates it again.
// So keep the backup. A move takes twice the fabric's longest lease, and four requests for each
// record. A gap of up to 10,000 tokens plus four for each record is skipped instead, with one write
// for each token, and the bucket then stays closed for one such lease. So is a gap of up to ten
// million, if the move is not permitted or has no room. With dry, RaiseTokens changes nothing.
//
// RaiseTokens connects as Join would with cfg. The user needs the permissions of [RoleAdmin]. For a
// move, it must also be allowed to delete the bucket's stream, and to create, read and delete the
// stream fab_CLUSTER_ENV_move, which no printed permission includes.
//
// This is an administration function, which "fabric-node fabric repair --min-token" also offers.
func RaiseTokens(ctx context.Context, cfg Config, minToken uint64, dry bool) (highest uint64, err error) {
	if minToken > kv.MaxRaisedRevision {
		return 0, &ConfigError{"MinToken", fmt.Sprintf("%d is above the limit of %d: check that it is a token of this fabric, or a time in microseconds", minToken, uint64(kv.MaxRaisedRevision))}
	}

	cfg.Lease = MinLease // a longer one would raise the fabric's longest lease

	// withAdminConn would reduce this error to one subject, but it lists all that a move needs.
	var denied error
	err = withAdminConn(ctx, cfg, "raise the fencing tokens of", nil, func(a adminConn) (err error) {
		if a.cfg.Role < RoleAdmin {
			return &ConfigError{"Role", "only an admin may raise the tokens"}
		}
		highest, err = a.bucket.RaiseRevision(ctx, minToken, dry)
		if errors.Is(err, kv.ErrTokenUnit) {
			return &ConfigError{"MinToken", fmt.Sprintf("%d is %v: use the time in microseconds, as from date +%%s000000", minToken, err)}
		}
		if errors.Is(err, ErrPermission) {
			denied = fmt.Errorf("raise the fencing tokens of %s/%s: %w", a.cfg.Cluster, a.cfg.Env, err)
			return nil
		}
		return err
	})
	return highest, cmp.Or(denied, err)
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
