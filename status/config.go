package status

import (
	"cmp"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/mail"
	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// ErrConfig: the [Config] names no fabric or no connection.
var ErrConfig = errors.New("status: wrong config")

// Config says which fabric to look at, and over which connection: that of Node, or else Conn. The caller
// closes both.
type Config struct {
	// Node is a node of the fabric. It cannot be combined with Conn, Control, Cluster, Env, PID or Domain.
	Node *fabric.Node

	// Conn is a connection for a process that joins nothing. If the server has permissions, it must
	// have been made with nats.CustomInboxPrefix(fabric.InboxPrefix(Cluster, Env, PID)).
	Conn *nats.Conn
	// Control is the connection for the bucket, if that is in another account. Default: Conn.
	Control *nats.Conn
	Cluster string     // required with Conn
	Env     string     // default fabric.DefaultEnv
	PID     fabric.PID // the name under which Conn may ask the members; default "status"
	Domain  string     // the domain of JetStream

	// If Ask is set, the members are asked for their [Vitals], and Ask is how long to wait for their
	// answers. Round trips to the server, of this process and of a member that is far away, are added. By
	// default the members are asked only if one that has failed is still connected.
	Ask time.Duration

	// If Follow is set, [History] does not end with the present, but goes on with what happens next.
	Follow bool
}

// A reader reads one fabric.
type reader struct {
	cfg       Config
	messages  *nats.Conn
	control   *conn.Conn
	subjects  wire.Subjects
	bucket    *kv.Bucket
	mailStore *mail.Store
	roundTrip atomic.Int64      // how long the last round trip to the bucket took, as a time.Duration
	jobs      bool              // there are jobs; see readJobs
	asked     map[string]uint64 // the revisions of all claims when jobs were looked for
}

func (c Config) newReader() (*reader, error) {
	if c.Node != nil {
		if c.Conn != nil {
			return nil, errors.Join(ErrConfig, errors.New("it has a Node and a Conn"))
		}
		h := inside.Host(c.Node)
		c.Conn, c.Control, c.Domain = h.Messages, h.Control, h.Domain
		c.Cluster, c.Env, c.PID = c.Node.Cluster(), c.Node.Env(), c.Node.PID()
	}
	if c.Conn == nil {
		return nil, errors.Join(ErrConfig, errors.New("it has neither a Node nor a Conn"))
	}
	c.Env = cmp.Or(c.Env, fabric.DefaultEnv)
	c.PID = cmp.Or(c.PID, "status")
	if err := cmp.Or(token.CheckSpace("cluster", c.Cluster), token.CheckSpace("environment", c.Env), token.CheckPID(string(c.PID))); err != nil {
		return nil, errors.Join(ErrConfig, err)
	}
	r := &reader{cfg: c, messages: c.Conn, subjects: wire.NewSubjects(c.Cluster, c.Env, string(c.PID))}
	r.control = conn.New(cmp.Or(c.Control, c.Conn), r.subjects)
	r.control.Owned = true // the connection notes every refusal of the server, and Refused finds ours by their subjects
	silent := slog.New(slog.DiscardHandler)
	r.bucket = kv.New(r.control.NC, kv.Config{
		Name: kv.Name(c.Cluster, c.Env), Feed: r.subjects.Feed(), Domain: c.Domain, Denied: r.control.RequestDenied, Logger: silent,
	})
	r.mailStore = mail.New(r.control.NC, mail.Config{
		Name: kv.Name(c.Cluster, c.Env), Mail: r.subjects.MailAll(), Dead: r.subjects.DeadAll(), Domain: c.Domain,
		Denied: r.control.RequestDenied, Logger: silent,
	})
	return r, nil
}
