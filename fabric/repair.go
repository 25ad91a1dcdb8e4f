package fabric

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/mail"
	"github.com/natsfabric/natsfabric/internal/pause"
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

// An admin is a connection to the streams of a fabric, for the functions that work on them without joining.
type admin struct {
	cfg    Config // with its defaults
	conn   *conn.Conn
	bucket *kv.Bucket
	store  *mail.Store
}

// administer connects as Join would with cfg, calls work, and returns its error with the word what before it.
// pids are the processes that work is about. If the connection is lost during work, administer calls work again when
// it is back.
func administer(ctx context.Context, cfg Config, what string, pids []PID, work func(admin) error) error {
	cfg, err := cfg.complete()
	for _, pid := range pids {
		err = cmp.Or(err, token.CheckPID(string(pid)))
	}
	if err != nil {
		return err
	}
	if cfg.Control != nil { // no connection for messages is needed
		cfg.NATS, cfg.Control = cfg.Control, nil
	}
	cn, err := dialNode(ctx, cfg)
	if err != nil {
		return err
	}
	defer cn.Close()
	s := wire.NewSubjects(cfg.Cluster, cfg.Env, string(cfg.PID))
	a := admin{cfg, cn, newBucket(cn, cfg, s, func(ctx context.Context) (bool, error) { return alone(ctx, cn.NC, s) }, nil), newMailStore(cfg, cn, s)}
	for {
		reconnects := cn.NC.Stats().Reconnects
		if err = work(a); err == nil {
			return nil
		}
		if ctx.Err() == nil && (cn.NC.IsReconnecting() || cn.NC.Stats().Reconnects != reconnects) {
			if err = a.reconnected(ctx); err == nil {
				continue
			}
		}
		return fmt.Errorf("%s %s/%s: %w", what, cfg.Cluster, cfg.Env, explain(err))
	}
}

// reconnected waits until a connection that was lost is back, or closed.
func (a admin) reconnected(ctx context.Context) error {
	a.cfg.Logger.Warn("the connection to the server was lost: trying again when it is back")
	for n := 0; a.conn.NC.IsReconnecting(); n++ {
		if err := pause.Backoff(ctx, n); err != nil {
			return fmt.Errorf("%w: the connection was lost, and has not come back: %w", ErrConnect, err)
		}
	}
	return nil
}

// box returns the mailbox of pid.
func (a admin) box(pid string) mail.Box {
	return boxOf(wire.NewSubjects(a.cfg.Cluster, a.cfg.Env, pid), a.cfg.Mailbox, a.cfg.Lease)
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
	return administer(ctx, cfg, "mailboxes of", pids, func(a admin) error {
		err := a.store.Open(ctx, true)
		for i := 0; i < len(pids) && err == nil; i++ {
			err = a.store.CreateMailbox(ctx, a.box(string(pids[i])))
		}
		return err
	})
}

// RemoveMailboxes removes the mailboxes of pids, and the messages that wait in them. It is for PIDs that
// will not be used again. If the process of a mailbox is up, RemoveMailboxes stops there with an error that
// wraps [ErrPIDInUse]; the mailboxes before it in pids are removed. A missing mailbox is no error.
//
// RemoveMailboxes connects as Join would with cfg. The user needs the permissions of
// [RoleAdmin], and must be allowed to publish to $JS.API.STREAM.PURGE.fab_CLUSTER_ENV_mail, which no
// printed permission allows.
func RemoveMailboxes(ctx context.Context, cfg Config, pids ...PID) error {
	return administer(ctx, cfg, "mailboxes of", pids, func(a admin) error {
		for _, pid := range pids {
			err := a.store.Remove(ctx, a.box(string(pid)))
			if errors.Is(err, mail.ErrInUse) {
				err = fmt.Errorf("%w: %w", ErrPIDInUse, err)
			}
			if err != nil && !errors.Is(err, mail.ErrNoStream) {
				return fmt.Errorf("remove the mailbox of %s: %w", pid, err)
			}
		}
		return nil
	})
}

// Repair gives the bucket the settings that a fabric needs. It also sets the number of copies of the
// bucket, of its history and of the streams of durable messages to replicas; 0 leaves their number as
// it is. A mail stream of an older version gets room for more than 1000 mailboxes, and its history is no
// longer compressed. Members may be running: they keep all that they hold.
//
// Repair returns its changes when the copies of the bucket and the mail are complete. If ctx ends before, it returns
// the changes so far and an error that wraps that of ctx. With dry, it only returns what it would
// change. If the server refuses to change a setting of an existing bucket (its storage, for example),
// the error wraps [ErrBucket].
//
// Repair connects as Join would with cfg. The user needs the permission to update the streams, which members
// do not have.
func Repair(ctx context.Context, cfg Config, replicas int, dry bool) (changes []BucketChange, err error) {
	if replicas < 0 || replicas > 5 {
		return nil, &ConfigError{"Replicas", fmt.Sprintf("%d is not within 1 and 5", replicas)}
	}
	err = administer(ctx, cfg, "repair", nil, func(a admin) error {
		found, err := a.repair(ctx, replicas, dry)
		for _, c := range found { // an earlier try may have found it, too
			if !slices.ContainsFunc(changes, func(other BucketChange) bool { return other.Field == c.Field }) {
				changes = append(changes, c)
			}
		}
		return err
	})
	return changes, err
}

// repair corrects the bucket, its history and the streams of durable messages, until one of them fails.
func (a admin) repair(ctx context.Context, replicas int, dry bool) (changes []BucketChange, err error) {
	found, err := a.bucket.Repair(ctx, replicas, dry)
	if changes = bucketChanges(found); err != nil {
		return changes, err
	}
	wider, err := a.store.RaiseMailboxLimit(ctx, dry)
	if changes = append(changes, mailChanges(wider)...); err == nil && replicas != 0 {
		var copied []*mail.ConfigError
		copied, err = a.store.SetReplicas(ctx, replicas, dry)
		changes = append(changes, mailChanges(copied)...)
	}
	if err != nil {
		return changes, err
	}
	found, err = a.bucket.RepairRecorder(ctx, replicas, dry) // the history comes last, because nothing depends on it
	return append(changes, bucketChanges(found)...), err
}

func bucketChanges(found []*kv.ConfigError) (changes []BucketChange) {
	for _, c := range found {
		changes = append(changes, BucketChange{c.Field, c.Want, c.Got})
	}
	return changes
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
func RenewMail(ctx context.Context, cfg Config, dry bool) (changes []BucketChange, err error) {
	var owners []string // of all tries: a try may end after it has deleted the mailboxes
	err = administer(ctx, cfg, "renew the mail of", nil, func(a admin) error {
		err := a.store.Open(ctx, len(owners) > 0 && !dry)
		if errors.Is(err, mail.ErrNoStream) {
			return nil // nobody has used durable messages
		}
		if err != nil {
			return err
		}
		more, err := a.store.Owners(ctx)
		if err != nil {
			return err
		}
		provide := func(ctx context.Context) (err error) {
			for i := 0; i < len(owners) && err == nil; i++ {
				err = a.store.CreateMailbox(ctx, a.box(owners[i]))
			}
			return err
		}
		if !dry {
			if err := provide(ctx); err != nil {
				return err
			}
		}
		owners = append(owners, more...)
		found, err := a.store.Recreate(ctx, dry, a.up, provide)
		if len(found) > 0 {
			changes = mailChanges(found)
		}
		if waiting, ok := errors.AsType[*mail.WaitingError](err); ok {
			return fmt.Errorf("%w: %w", ErrMailWaiting, waiting)
		}
		return err
	})
	return changes, err
}

// up returns the PIDs of the processes that are up.
func (a admin) up(ctx context.Context) (map[string]bool, error) {
	sessions, err := lease.Speakers(ctx, a.bucket)
	pids := map[string]bool{}
	for _, s := range sessions {
		pids[s.PID] = true
	}
	return pids, err
}

// Record makes a stream record what happens in the fabric, for package status and fabric-node history. A new
// fabric has such a stream from the beginning. The server sets aside the given number of bytes for the
// stream. With 0, Record keeps the present size, or chooses one that leaves enough room for other streams.
// Nothing depends on the stream: it may be deleted at any time.
//
// Record connects as Join would with cfg. The user needs the permissions of [RoleAdmin].
func Record(ctx context.Context, cfg Config, bytes int64) error {
	return administer(ctx, cfg, "record", nil, func(a admin) error { return a.bucket.Record(ctx, bytes) })
}
