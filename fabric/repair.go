package fabric

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/mail"
	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A BucketChange is one setting that Repair changes. Field names a setting of the bucket. For
// another stream, Field is followed by the name of that stream.
type BucketChange struct {
	Field     string
	Want, Got any
}

func (c BucketChange) String() string { return fmt.Sprintf("%s: %v -> %v", c.Field, c.Got, c.Want) }

// reach connects to the bucket, without a connection for messages.
func reach(ctx context.Context, cfg Config) (*conn.Conn, error) {
	if cfg.Control != nil {
		cfg.NATS, cfg.Control = cfg.Control, nil
	}
	return dialNode(ctx, cfg)
}

// reachMail connects to the mail of a fabric, for work on the mailboxes of pids. It also returns cfg with its defaults.
// The caller must call done.
func reachMail(ctx context.Context, cfg Config, pids []PID) (_ Config, office *mail.Office, done func(), err error) {
	if cfg, err = cfg.complete(); err != nil {
		return cfg, nil, nil, err
	}
	for _, pid := range pids {
		if err := token.CheckPID(string(pid)); err != nil {
			return cfg, nil, nil, err
		}
	}
	cn, err := reach(ctx, cfg)
	if err != nil {
		return cfg, nil, nil, err
	}
	return cfg, newOffice(cfg, cn, wire.NewSubjects(cfg.Cluster, cfg.Env, string(cfg.PID))), cn.Close, nil
}

// CreateMailboxes creates the mail streams and the mailboxes of pids, if they do not exist yet. It
// is for processes that may not create their own. Only [RoleAdmin] may do so, because the creator
// of a mailbox decides where it delivers. An administrator calls CreateMailboxes before such a
// process joins with a [Mailbox]. From then on, messages to the process wait for it.
//
// CreateMailboxes connects as Join would with cfg. It also uses cfg.Lease, cfg.Replicas and all
// fields of cfg.Mailbox but On, Attempts and Backoff. If it returns an error, some mailboxes may
// have been created. Calling it again does no harm.
func CreateMailboxes(ctx context.Context, cfg Config, pids ...PID) error {
	cfg, office, done, err := reachMail(ctx, cfg, pids)
	if err != nil {
		return err
	}
	defer done()
	err = office.Open(ctx, true)
	for i := 0; i < len(pids) && err == nil; i++ {
		box := boxOf(wire.NewSubjects(cfg.Cluster, cfg.Env, string(pids[i])), cfg.Mailbox, cfg.Lease)
		err = office.Provide(ctx, box)
	}
	if err != nil {
		return fmt.Errorf("mailboxes of %s/%s: %w", cfg.Cluster, cfg.Env, explain(err))
	}
	return nil
}

// RemoveMailboxes removes the mailboxes of pids, and the messages that wait in them. It is for PIDs that
// will not be used again. If the process of a mailbox is up, RemoveMailboxes stops there with an error that
// wraps [ErrPIDInUse]; the mailboxes before it in pids are removed. A missing mailbox is no error.
//
// RemoveMailboxes connects as Join would with cfg. The user needs the permissions of
// [RoleAdmin], and must be allowed to publish to $JS.API.STREAM.PURGE.fab_CLUSTER_ENV_mail, which no
// printed permission allows.
func RemoveMailboxes(ctx context.Context, cfg Config, pids ...PID) error {
	cfg, office, done, err := reachMail(ctx, cfg, pids)
	if err != nil {
		return err
	}
	defer done()
	for _, pid := range pids {
		err := office.Remove(ctx, boxOf(wire.NewSubjects(cfg.Cluster, cfg.Env, string(pid)), cfg.Mailbox, cfg.Lease))
		if errors.Is(err, mail.ErrInUse) {
			return fmt.Errorf("remove the mailbox of %s: %w: %w", pid, ErrPIDInUse, err)
		}
		if err != nil && !errors.Is(err, mail.ErrNoStream) {
			return fmt.Errorf("remove the mailbox of %s: %w", pid, explain(err))
		}
	}
	return nil
}

// Repair gives the bucket the settings that a fabric needs. It also sets the number of copies of the
// bucket and of the streams of durable messages to replicas; 0 leaves their number as it is. A mail
// stream of an older version gets room for more than 1000 mailboxes, and its history is no longer
// compressed. Members may be running: they keep all that they hold.
//
// Repair returns the changes that it made when all copies are complete. If ctx ends before, it returns
// the changes so far and an error that wraps that of ctx. With dry, it only returns what it would
// change. If the server refuses to change a setting of an existing bucket (its storage, for example),
// the error wraps [ErrBucket].
//
// Repair connects as Join would with cfg. The user needs the permission to update the streams, which members
// do not have.
func Repair(ctx context.Context, cfg Config, replicas int, dry bool) ([]BucketChange, error) {
	cfg, err := cfg.complete()
	if err != nil {
		return nil, err
	}
	if replicas < 0 || replicas > 5 {
		return nil, &ConfigError{"Replicas", fmt.Sprintf("%d is not within 1 and 5", replicas)}
	}
	cn, err := reach(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer cn.Close()
	subj := wire.NewSubjects(cfg.Cluster, cfg.Env, string(cfg.PID))
	bucket := bucketOf(cn, cfg, subj, nil, 0)
	found, err := bucket.Repair(ctx, replicas, dry)
	if err == nil {
		var more []*kv.ConfigError
		more, err = bucket.RepairRecorder(ctx, dry)
		found = append(found, more...)
	}
	var changes []BucketChange
	for _, c := range found {
		changes = append(changes, BucketChange{c.Field, c.Want, c.Got})
	}
	if err == nil {
		var found []*mail.ConfigError
		found, err = newOffice(cfg, cn, subj).Widen(ctx, dry)
		changes = append(changes, mailChanges(found)...)
	}
	if err == nil && replicas != 0 {
		var found []*mail.ConfigError
		found, err = newOffice(cfg, cn, subj).Copy(ctx, replicas, dry)
		changes = append(changes, mailChanges(found)...)
	}
	if err != nil {
		return changes, fmt.Errorf("repair %s/%s: %w", cfg.Cluster, cfg.Env, explain(err))
	}
	return changes, nil
}

// mailChanges returns the changes of streams of durable messages as users see them.
func mailChanges(found []*mail.ConfigError) (changes []BucketChange) {
	for _, c := range found {
		changes = append(changes, BucketChange{c.Field + " of " + c.Stream, c.Want, c.Got})
	}
	return changes
}

// RenewMail replaces streams of durable messages that an older version of this package made. With such
// a stream, a full disk could make the NATS server use up all its memory.
//
// RenewMail waits until the streams are empty, or until ctx ends. Members may be running, and handle
// the messages that wait for them. Meanwhile senders get [ErrMailboxFull], for at most ten seconds at a
// time. If messages are left when ctx ends, the error wraps [ErrMailWaiting], and names the processes
// that have messages waiting but are not up. With dry, RenewMail only returns what it would do.
//
// RenewMail connects as Join would with cfg. It also uses cfg.Lease and cfg.Mailbox. The user needs the
// permission to delete the two streams, which [RoleAdmin] has.
func RenewMail(ctx context.Context, cfg Config, dry bool) ([]BucketChange, error) {
	cfg, err := cfg.complete()
	if err != nil {
		return nil, err
	}
	cn, err := reach(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer cn.Close()
	subj := wire.NewSubjects(cfg.Cluster, cfg.Env, string(cfg.PID))
	office, bucket := newOffice(cfg, cn, subj), bucketOf(cn, cfg, subj, nil, 0)
	up := func(ctx context.Context) (map[string]bool, error) {
		sessions, err := lease.Speakers(ctx, bucket)
		pids := map[string]bool{}
		for _, s := range sessions {
			pids[s.PID] = true
		}
		return pids, err
	}
	var owners []string
	if err = office.Open(ctx, false); err == nil {
		owners, err = office.Owners(ctx)
	}
	if errors.Is(err, mail.ErrNoStream) {
		return nil, nil // nobody has used durable messages
	}
	var found []*mail.ConfigError
	if err == nil {
		found, err = office.Renew(ctx, dry, up, func(ctx context.Context) error {
			for _, pid := range owners {
				box := boxOf(wire.NewSubjects(cfg.Cluster, cfg.Env, pid), cfg.Mailbox, cfg.Lease)
				if err := office.Provide(ctx, box); err != nil {
					return err
				}
			}
			return nil
		})
	}
	changes := mailChanges(found)
	if waiting, ok := errors.AsType[*mail.WaitingError](err); ok {
		return changes, fmt.Errorf("renew the mail of %s/%s: %w: %w", cfg.Cluster, cfg.Env, ErrMailWaiting, waiting)
	}
	if err != nil {
		return changes, fmt.Errorf("renew the mail of %s/%s: %w", cfg.Cluster, cfg.Env, explain(err))
	}
	return changes, nil
}

// Record makes a stream record what happens in the fabric, for package status and fabric-node history. A new
// fabric has such a stream from the beginning. The server sets aside the given number of bytes for the
// stream. With 0, Record keeps the present size, or chooses one that leaves enough room for other streams.
// Nothing depends on the stream: it may be deleted at any time.
//
// Record connects as Join would with cfg. The user needs the permissions of [RoleAdmin].
func Record(ctx context.Context, cfg Config, bytes int64) error {
	cfg, err := cfg.complete()
	if err != nil {
		return err
	}
	cn, err := reach(ctx, cfg)
	if err != nil {
		return err
	}
	defer cn.Close()
	bucket := bucketOf(cn, cfg, wire.NewSubjects(cfg.Cluster, cfg.Env, string(cfg.PID)), nil, 0)
	if err := bucket.Record(ctx, bytes); err != nil {
		return fmt.Errorf("record %s/%s: %w", cfg.Cluster, cfg.Env, explain(err))
	}
	return nil
}
