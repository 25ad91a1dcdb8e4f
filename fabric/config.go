package fabric

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/address"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/token"
)

// Defaults of [Config] and [Inbox].
const (
	DefaultEnv           = "production"
	DefaultURL           = nats.DefaultURL
	DefaultLease         = 5 * time.Second
	DefaultInboxMessages = 524_288
	DefaultInboxBytes    = 64 << 20
	// DefaultRequestTimeout bounds a Request whose context has no deadline. It begins anew with each part of a
	// large request or of its answer that arrives.
	DefaultRequestTimeout = 5 * time.Second
)

// Limits of [Config].
const (
	MinLease = time.Second
	MaxLease = kv.MaxLease
	// MaxMeta bounds the keys and values of one member's Meta together, in bytes.
	MaxMeta = lease.MaxMeta
)

// Config says which fabric to join, as whom, and over which connection. The zero
// value of every field but Cluster is its default.
type Config struct {
	// Cluster names the fabric. It is required, and has at most 64 letters, digits, '_' and '-'. Processes with
	// the same Cluster and Env on the same NATS server or cluster are members of one fabric.
	Cluster string

	// Env separates fabrics that have the same Cluster, such as "production" and "dev". Default [DefaultEnv].
	Env string

	// PID is this process's name in the fabric. One process at a time can hold it. It has at most 64 letters,
	// digits, '_', '-' and '.'. If all PIDs are decimal integers, they sort as numbers. Default: a nuid, new in
	// each Join.
	PID PID

	// URL is the NATS server, or several separated by commas. Default [DefaultURL]. URL cannot be combined with
	// Conn.
	URL string

	// NATS is passed to nats.Connect after the node's own options: credentials, TLS, names. Handlers set here
	// are called as well as the node's own. NATS cannot be combined with Conn.
	NATS []nats.Option

	// Login finds the server and the credentials. Join and all other functions that connect with a Config call it
	// first, and it fills in URL, NATS, Control and Domain. Package login has functions for it, which look where
	// the command fabric-node looks: login.Find in the environment and among the servers that this user has
	// started, login.Context("prod") in a NATS context, login.Creds(path) in a file with credentials. Login cannot
	// be combined with Conn.
	Login func(Config) (Config, error)

	// Conn is a connection of the caller, which the node uses instead of dialling. The node never closes it. It
	// has these disadvantages:
	//   - The reconnect buffer may hold a message back and send it late.
	//   - Pings are as the caller set them. With nats.go's default a frozen server is found after 4 to 6
	//     minutes, with the node's own pings after 11/16 of a Lease.
	//   - The node does not hear that the server refuses a message: a request that is not permitted ends with a
	//     time-out.
	//   - Other users of the connection share its queue.
	Conn *nats.Conn

	// Control, if not nil, has the options of a second connection to URL. The node then reaches its bucket over
	// that connection, and uses NATS only for the one that carries messages. Use Control with a server that
	// keeps messages and the bucket in two accounts: then no member can use an answer of JetStream to forge a
	// sender. If Control is set, URL must not contain a user. Control cannot be combined with Conn.
	Control []nats.Option

	// Domain is the JetStream domain, if the server is a leaf node of it.
	Domain string

	// Lease is how long the process is trusted to be alive when nothing is heard from it. A crashed member is
	// replaced after that time. A member that is cut off from NATS stops trusting its terms and shares before
	// that time. The node renews its lease every 3/8 Lease.
	//
	// Default [DefaultLease]. Lease must be at least [MinLease], at most [MaxLease], and no longer than the
	// fabric admits. A fabric admits DefaultLease, or the Lease of its first member if that is longer.
	// [Lengthen] makes it admit longer ones.
	//
	// On a cluster of three servers, a Lease under 10 s lapses (and resumes) when the server that leads
	// JetStream is killed, because no write is accepted for 4 to 8 s.
	Lease time.Duration

	// Replicas is how many servers keep the fabric's bucket, when this Join is
	// the one that creates it. Default: 3 if JetStream has as many servers for it and
	// the account allows it, else 1. An existing bucket is left as it is.
	Replicas int

	// BucketBytes is how large the bucket may become, when this Join is the one that creates it. When the bucket
	// is full, members cannot renew their leases. Allow 4 KiB for each member, and three times the size of what
	// leaders and groups store. Default: no limit. If the account requires a limit, the default is 64 MiB, or
	// less if there is no room for that.
	BucketBytes int64

	// Meta is shown to the other members. Its keys and values may have [MaxMeta] bytes together. They are text:
	// bytes that are not UTF-8 arrive as U+FFFD.
	Meta map[string]string

	// Mode is the mode of messages whose own Mode is not set. Default [Fast].
	Mode Mode

	// NoBatch has every message published by itself. Without it, small messages to one receiver that follow each
	// other within microseconds may share a publish, which is several times as fast. A plain NATS subscriber
	// then sees a frame.
	NoBatch bool

	// System is a connection on which the node hears the server's $SYS.ACCOUNT.*.DISCONNECT. It must belong to
	// the system account, or to an account that imports that subject. With System the node learns at once that a
	// member's connection has ended. All members then see that the member has [Failed] a tenth of a second after
	// its end, instead of a lease later. One node with System serves the whole fabric; two are better.
	//
	// System only helps with members whose nodes made their own connection (no Conn) and gave it its name (no
	// nats.Name in NATS). The caller closes System, after Leave. Default: none.
	System *nats.Conn

	// LeaseOnly matters while this node coordinates the members. The node then declares a member failed only
	// when the member's lease has run out. Without LeaseOnly it also uses evidence: the member's connection has
	// ended (System), or the server, asked twice, knows no receiver for the member. Give every member the same
	// value.
	LeaseOnly bool

	// Offline keeps messages while the connection is down. Default: none.
	Offline Offline

	// Inbox bounds what may wait to be received.
	Inbox Inbox

	// Mailbox says whether and how the node takes messages of Mode [Durable].
	Mailbox Mailbox

	// Passive joins without becoming a member: the node sends, requests and
	// watches under its PID, but is not listed, holds nothing and is sent nothing.
	// A passive node does not claim its PID, creates no bucket and needs none.
	Passive bool

	// Guest joins for a job. A guest has a PID and a lease, and may lead. But it is not in the list of members and
	// never writes that list, so its coming and going costs the members and the history next to nothing. Its Lease
	// may be longer than the fabric admits: see "Jobs" in package election. A guest cannot join a balance group.
	Guest bool

	// Role limits what the node does, so that the permissions of the role are enough for it: see
	// [Config.Permissions]. A node of [RoleMember] cannot lead ([ErrNotCandidate]) or coordinate a roster. A
	// node of [RoleCandidate] can do both, but waits for another node to create the bucket. A node of
	// [RoleObserver] is Passive. Default [RoleAdmin], which may do everything.
	Role Role

	// Micro makes the node answer as a service of NATS's micro protocol, so that `nats micro ls`, info, stats
	// and ping show the members. The service has the name fab-<cluster>, the id <env>_<pid>, and the metadata
	// cluster, env, pid, incarnation and epoch. The epoch is that of the node's messages ([Message.Epoch]).
	// The endpoints are the node's inbox and what the node serves.
	//
	// The node then needs the permission to publish to _INBOX.>, and to subscribe to $SRV.PING, $SRV.INFO and
	// $SRV.STATS, alone and followed by the name and the id. Micro cannot be combined with Passive, because a
	// passive node is no member.
	Micro bool

	// OnUndeliverable is called for every send that turned out, after Send had returned, to have no receiver.
	// There is one call at a time. The function must not block for long, nor call Flush or Leave. Each such send
	// is also counted in Stats, and returned by the next Flush.
	OnUndeliverable func(Undeliverable)

	// Logger gets state changes and swallowed errors. Its handler must not use the node, which may hold a lock while
	// it logs. Default: discard.
	Logger *slog.Logger

	named bool // the caller has set PID
}

// Inbox bounds the messages that were delivered to the node and wait for
// Receive, Messages or Handle, and says what becomes of those that do not fit.
type Inbox struct {
	Messages int // default DefaultInboxMessages
	// Bytes bounds the memory of the messages: their data and headers, and 128 bytes for each. Default
	// DefaultInboxBytes. A message whose data is larger than Bytes is refused, unless its mode is Durable.
	Bytes int64
	// PerSender bounds how many messages of one sender may wait, so that one sender cannot fill the inbox for
	// all. Default: Messages.
	PerSender int
	// OnFull says what happens to a message when a bound is reached. Each message that is refused or dropped is
	// counted in [Stats].
	OnFull Policy
	// Off makes the node take no messages at all, for services that only elect or balance. Messages to
	// [Everyone] do not go to such a node. The sender of a message to this node alone is told ErrUnreachable.
	Off bool
	// MembersOnly makes the node ignore messages from [External]. It is for fabrics where each member has
	// permissions of its own. There, a message that seems to be from External is an answer of JetStream that
	// somebody has directed to this node.
	MembersOnly bool
}

// An Offline buffer keeps messages of mode Fast while the connection is down. By default there is none: a
// send then fails at once with [ErrDisconnected].
//
// When the connection is back, the node sends the kept messages in order, before anything that is sent later.
// Until then, requests, messages that may not wait, and messages that are sent in parts fail with
// [ErrDisconnected]. A message that becomes too old before the connection is back is not sent. It is reported
// as undeliverable with [ErrDisconnected] as soon as it is too old.
//
// The buffer is for a connection that the node has made. A [Config].Conn has nats.go's own buffer.
type Offline struct {
	// TTL is how long a message is kept if it has no [Message].TTL of its own. If TTL is zero, such messages are
	// not kept.
	TTL time.Duration
	// Messages and Bytes bound the buffer; when one is reached, a send fails with
	// [ErrDisconnected]. Default 65 536 and DefaultInboxBytes.
	Messages int
	Bytes    int64
}

// defaultOfflineMessages is the default of Offline.Messages.
const defaultOfflineMessages = 65_536

// A Policy is what a full inbox does. Messages of mode Durable wait in the mailbox, whatever the Policy.
type Policy uint8

const (
	// Block makes senders of mode Reliable, and senders of large messages, wait. Each of them has a window of
	// its own. Messages of other senders are rejected if the receiver does not make room within a quarter of a
	// second. Block is the default.
	Block Policy = iota
	// Reject refuses the message, also of mode Reliable. Its sender is told [ErrInboxFull].
	Reject
	// DropNewest drops the message. Its sender is told only if it awaits an answer.
	DropNewest
	// DropOldest drops the message that has waited longest instead. The sender of that message is told only if
	// it awaits an answer. Messages of mode Durable are not dropped: if they take all the room, DropOldest does
	// what DropNewest does. It also does that if the sender has reached PerSender.
	DropOldest
)

// complete returns c with what c.Login fills in, and with its defaults. Every function that connects calls it first.
func (c Config) complete() (Config, error) {
	if c.Login != nil && c.Conn == nil {
		found, err := c.Login(c)
		if err != nil {
			return c, fmt.Errorf("fabric: login: %w", err)
		}
		c = found
	}
	return c.withDefaults()
}

// withDefaults checks c and fills in its defaults.
func (c Config) withDefaults() (Config, error) {
	c.Passive = c.Passive || c.Role == RoleObserver
	if err := c.checkMailbox(); err != nil {
		return c, err
	}
	c.Env = cmp.Or(c.Env, DefaultEnv)
	c.named = c.named || c.PID != ""
	c.PID = cmp.Or(c.PID, PID(nuid.Next()))
	c.Lease = cmp.Or(c.Lease, DefaultLease)
	c.Role = cmp.Or(c.Role, RoleAdmin)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if err := token.CheckSpace("cluster", c.Cluster); err != nil {
		return c, err
	}
	if err := token.CheckSpace("environment", c.Env); err != nil {
		return c, err
	}
	if err := token.CheckPID(string(c.PID)); err != nil {
		return c, err
	}
	if c.Domain != "" {
		if err := token.Check("domain", c.Domain); err != nil {
			return c, err
		}
	}
	switch {
	case c.Lease < MinLease || c.Lease > MaxLease:
		return c, &ConfigError{"Lease", fmt.Sprintf("%v is not within %v and %v", c.Lease, MinLease, MaxLease)}
	case c.Role > RoleAdmin:
		return c, &ConfigError{"Role", fmt.Sprintf("%d is none", c.Role)}
	case c.BucketBytes < 0 || c.BucketBytes > 0 && c.BucketBytes < 1<<20:
		return c, &ConfigError{"BucketBytes", fmt.Sprintf("%d is less than 1 MiB", c.BucketBytes)}
	case c.Replicas < 0 || c.Replicas > 5:
		return c, &ConfigError{"Replicas", fmt.Sprintf("%d is not within 1 and 5", c.Replicas)}
	case !c.Mode.known():
		return c, &ConfigError{"Mode", c.Mode.String() + " is none"}
	case c.Micro && c.Passive:
		return c, &ConfigError{"Micro", "a passive node is no member"}
	case c.Inbox.Messages < 0 || c.Inbox.Bytes < 0 || c.Inbox.PerSender < 0:
		return c, &ConfigError{"Inbox", "a bound is negative"}
	case c.Offline.TTL < 0 || c.Offline.Messages < 0 || c.Offline.Bytes < 0:
		return c, &ConfigError{"Offline", "a bound is negative"}
	case c.Inbox.OnFull > DropOldest:
		return c, &ConfigError{"Inbox", fmt.Sprintf("OnFull %d is no policy", c.Inbox.OnFull)}
	}
	var err error
	if c.Meta, err = checkMeta(c.Meta); err != nil {
		return c, err
	}
	return c, c.checkConn()
}

func (c *Config) checkConn() error {
	if c.Conn != nil {
		switch {
		case c.URL != "":
			return &ConfigError{"URL", "it cannot be combined with Conn"}
		case len(c.NATS) > 0:
			return &ConfigError{"NATS", "options cannot be applied to a Conn that exists"}
		case c.Control != nil:
			return &ConfigError{"Control", "a node makes both connections or none"}
		case c.Login != nil:
			return &ConfigError{"Login", "a Conn that exists has its credentials"}
		}
		return nil
	}
	list, err := address.Parse(c.URL)
	if err != nil {
		return &ConfigError{"URL", err.Error()}
	}
	c.URL = cmp.Or(list, DefaultURL)
	if c.Control != nil && strings.Contains(c.URL, "@") {
		return &ConfigError{"URL", "with Control, no server has a user in its URL: nats.go would take it for both connections"}
	}
	return nil
}

// checkMeta returns a copy of meta that is within [MaxMeta].
func checkMeta(meta map[string]string) (map[string]string, error) {
	size := 0
	for k, v := range meta {
		size += len(k) + len(v)
	}
	if size > MaxMeta {
		return nil, &ConfigError{"Meta", fmt.Sprintf("keys and values have %d bytes together, at most %d are allowed", size, MaxMeta)}
	}
	return maps.Clone(meta), nil
}

// String describes c without its secrets: it leaves out the user parts of URL, and the options, which may
// hold credentials. GoString, LogValue and MarshalJSON do the same: a Config may be printed and logged.
func (c Config) String() string {
	return fmt.Sprintf("fabric.Config{%s/%s PID:%q URL:%q}", c.Cluster, c.Env, c.PID, address.Hide(c.URL))
}

// GoString returns what String returns.
func (c Config) GoString() string { return c.String() }

// LogValue returns what String returns, for slog.
func (c Config) LogValue() slog.Value { return slog.StringValue(c.String()) }

// MarshalJSON returns what String returns, as JSON.
func (c Config) MarshalJSON() ([]byte, error) { return fmt.Appendf(nil, "%q", c.String()), nil }
