package status

import (
	"cmp"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/messaging/mail"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// ErrConfig means that the [Config] lacks a connection or a valid fabric name, or has an invalid [Scope].
var ErrConfig = errors.New("status: invalid config")

// Config selects the fabric to read and the connection to use: that of Node, or else Conn. This package
// closes neither.
type Config struct {
	// Node is a node of the fabric. If it is set, Conn must be nil, and Control, Cluster, Env, PID
	// and Domain are ignored. The node keeps a copy of the elections and groups, so that later
	// reads fetch only their changes.
	Node *fabric.Node

	// Conn is a connection for a process that does not join the fabric. If the server enforces permissions,
	// it must have been opened with nats.CustomInboxPrefix(fabric.InboxPrefix(Cluster, Env, PID)).
	Conn *nats.Conn
	// Control is the connection for the bucket, if that is in another account. Default: Conn.
	Control *nats.Conn
	Cluster string     // required with Conn
	Env     string     // default fabric.DefaultEnv
	PID     fabric.PID // the PID whose permissions Conn has; default "status"
	Domain  string     // the JetStream domain

	// If Ask is set, each snapshot requests the [Vitals] of all members, and Ask is the timeout for their
	// replies. It is extended by the round trip times of this process and of distant members. By default,
	// only failed members that are still connected get a request.
	Ask time.Duration

	// If AllLocks is set, a snapshot lists every lock with all its holders and waiters.
	AllLocks bool

	// Only limits the snapshots of [Read] and [Watch] to a part of the fabric. Leave it zero for the history.
	Only Scope

	// If Follow is set, [History] continues with new events after it has reached the present.
	Follow bool
}

// A reader reads one fabric.
type reader struct {
	cfg        Config
	messages   *nats.Conn
	control    *conn.Conn
	subjects   wire.Subjects
	bucket     *kv.Bucket
	records    *recordCache
	mailStore  *mail.Store
	roundTrip  atomic.Int64               // the latest round trip time to the bucket, as a time.Duration
	jobs       bool                       // there are jobs; see readJobs
	asked      map[string]uint64          // the revisions of all claims when jobs were looked for
	idleGroups map[string]*storedProgress // caches the cursors of groups without members, by name

	streamInfoBackoff streamInfoBackoff
}

func (c Config) newReader() (*reader, error) {
	if c.Node != nil {
		if c.Conn != nil {
			return nil, errors.Join(ErrConfig, errors.New("set either Node or Conn, not both"))
		}
		h := inside.Host(c.Node)
		c.Conn, c.Control, c.Domain = h.Messages, h.Control, h.Domain
		c.Cluster, c.Env, c.PID = c.Node.Cluster(), c.Node.Env(), c.Node.PID()
	}
	if c.Conn == nil {
		return nil, errors.Join(ErrConfig, errors.New("set Node or Conn"))
	}
	c.Env = cmp.Or(c.Env, fabric.DefaultEnv)
	c.PID = cmp.Or(c.PID, "status")
	if err := cmp.Or(names.CheckSpace("cluster", c.Cluster), names.CheckSpace("environment", c.Env), names.CheckPID(string(c.PID)), c.Only.check()); err != nil {
		return nil, errors.Join(ErrConfig, err)
	}
	r := &reader{cfg: c, messages: c.Conn, subjects: wire.NewSubjects(c.Cluster, c.Env, string(c.PID))}
	r.control = conn.New(cmp.Or(c.Control, c.Conn), r.subjects)
	r.control.Owned = true // RequestDenied may then look up permission errors on the connection, by subject
	silent := slog.New(slog.DiscardHandler)
	r.bucket = kv.New(r.control.NC, kv.Config{
		Name: kv.Name(c.Cluster, c.Env), Feed: r.subjects.Feed(), Domain: c.Domain, Denied: r.control.RequestDenied, Logger: silent,
	})
	r.records = newRecordCache(r.bucket)
	if c.Node != nil {
		keep := func() (*recordCache, error) { return r.records, nil }
		r.records, _ = inside.Host(c.Node).Session.Shared("status", keep) // only keep could fail
		r.bucket = r.records.bucket
	}
	r.mailStore = mail.New(r.control.NC, mail.Config{
		Name: kv.Name(c.Cluster, c.Env), Mail: r.subjects.MailAll(), Dead: r.subjects.DeadAll(), Domain: c.Domain,
		Denied: r.control.RequestDenied, Logger: silent,
	})
	return r, nil
}
