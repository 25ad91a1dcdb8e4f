package fabric

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/roster"
	"github.com/natsfabric/natsfabric/internal/seat"
	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Role says what a process may do in a fabric. Each role may also do what the roles before it may do, with
// one exception: only observers and admins may read the recorded history.
type Role uint8

const (
	// RoleObserver: join with Config.Passive. An observer reads everything in the bucket. It can
	// send messages and requests to members, under its own PID, but no messages are sent to it.
	RoleObserver Role = iota + 1
	// RoleMember: hold the PID, be a member and belong to balance groups. A member writes
	// its own records, and the fences and values of its groups.
	RoleMember
	// RoleCandidate: lead elections and coordinate rosters. A candidate writes the claims and
	// group wishes of all processes, and all views. So it can end another process's session, but
	// it cannot send as another process.
	// A fabric needs at least one candidate; with two or three it survives the loss of one.
	RoleCandidate
	// RoleAdmin: create the bucket, change its settings and write any record. Only an admin
	// can evict members of balance groups.
	RoleAdmin
)

var roleNames = [...]string{RoleObserver: "observer", RoleMember: "member", RoleCandidate: "candidate", RoleAdmin: "admin"}

// String returns "observer", "member", "candidate" or "admin".
func (r Role) String() string { return roleNames[r] }

// MarshalText writes what String returns.
func (r Role) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText reads what String returns.
func (r *Role) UnmarshalText(text []byte) error {
	i := slices.Index(roleNames[:], string(text))
	if i < int(RoleObserver) {
		return &ConfigError{"Role", fmt.Sprintf("%q is none: observer, member, candidate or admin", text)}
	}
	*r = Role(i)
	return nil
}

// DefaultAtMost is the default of Scope.AtMost.
const DefaultAtMost = 10

// A Scope narrows what a role may do. The zero value of a list means all of them,
// and so does "*".
type Scope struct {
	Role      Role     // required
	Groups    []string // balance groups
	Elections []string
	// AtMost is the highest N with which the process may run "fabric-node lead NAME --at-most N" for the names in
	// Elections. Each of the N slots is an election and needs a subject of its own, which makes a JWT longer.
	// The default is [DefaultAtMost], and the limit is 100.
	AtMost int
	Topics []string
	// Services are those that the process may ask and serve. It gets its share of the
	// requests to them, never a copy of a request that another process gets.
	Services []string

	// Streams are JetStream streams that the process may read, for package consume. They are in the
	// account that has the bucket. By default there are none. The process may use only consumers whose
	// names have its PID. An observer gets only those that count how far a group is behind.
	Streams []string
	// Subjects are further subjects that the process may publish to in that account, for example those
	// of streams that it fills.
	Subjects []string

	// Micro also allows what Config.Micro needs. To answer plain NATS clients, the process may then
	// publish to _INBOX.>. So it can forge answers that other plain clients wait for. Requests between
	// nodes, and from nodes to the server, do not use these subjects.
	Micro bool
}

// Subjects are what a user is allowed to publish and to subscribe to, with the
// wildcards of a NATS server's configuration. As in that configuration, a subject to subscribe
// to may be followed by a blank and a queue group: it is then allowed in that group only.
type Subjects struct {
	Publish   []string
	Subscribe []string
}

// Permissions are an allow-list: they allow everything that the role is for, and nothing else.
// The code that uses a subject also adds it to the list, so none is missing. The list also holds
// subjects that nothing uses yet, for the next release. Lists without these subjects keep working
// with this release.
type Permissions struct {
	// Messages are for the connection that carries messages.
	Messages Subjects
	// Control is for the connection that carries the bucket. This is the same connection, unless
	// Config.Control makes it another.
	Control Subjects
	// Feed is one of the subjects in Control.Subscribe. It is the only one in the bucket's account
	// on which the node gets messages that are not answers to its own requests.
	Feed string
	// Fetch is one of the subjects in Control.Publish. It fetches mail, and is the only one whose
	// answer is many messages. It is empty for an observer.
	Fetch string
	// History is the subject that reads what was recorded. It is in Control.Publish for observers
	// and admins only.
	History string
}

// All returns the permissions for a single connection that carries both the messages and the bucket.
func (p Permissions) All() Subjects {
	return Subjects{
		Publish:   join(p.Messages.Publish, p.Control.Publish),
		Subscribe: join(p.Messages.Subscribe, p.Control.Subscribe),
	}
}

// Permissions returns what a NATS server must allow a node that joins with c. It looks
// at Cluster, Env, PID and Domain; PID must not be empty. The permissions are for a connection that
// the node makes itself. A connection of Config.Conn must have [InboxPrefix] as its inbox prefix.
func (c Config) Permissions(s Scope) (Permissions, error) {
	if c.PID == "" {
		return Permissions{}, &ConfigError{"PID", "permissions are of one PID; it is empty"}
	}
	c, err := Config{Cluster: c.Cluster, Env: c.Env, PID: c.PID, Domain: c.Domain}.withDefaults()
	if err != nil {
		return Permissions{}, err
	}
	return permissionsOf(c, s)
}

// PermissionsTemplate is like [Config.Permissions], but for the template of a scoped signing key. The
// server puts the user's name where the PID is. So each user must be signed with the name that [UserName]
// returns. A user with the name * would have the permissions of every PID.
func (c Config) PermissionsTemplate(s Scope) (Permissions, error) {
	c, err := Config{Cluster: c.Cluster, Env: c.Env, Domain: c.Domain}.withDefaults()
	if err != nil {
		return Permissions{}, err
	}
	c.PID = "{{name()}}"
	return permissionsOf(c, s)
}

// CheckPID returns nil if pid can be the PID of a process in every fabric, and can also be used unchanged as
// the name of a user that is signed under a scoped key. Otherwise it returns a [*NameError]. It refuses PIDs
// with dots, such as host names: see [Config].PID and [UserName].
func CheckPID(pid PID) error {
	if err := token.Check("pid", string(pid)); err != nil {
		return err
	}
	return token.CheckPID(string(pid))
}

// UserName returns the name that the user of a process must have if it is signed under a scoped key with
// the permissions of [Config.PermissionsTemplate]: the PID, with '=' for each dot.
func UserName(pid PID) (string, error) {
	if err := token.CheckPID(string(pid)); err != nil {
		return "", err
	}
	return token.WritePID(string(pid)), nil
}

// InboxPrefix returns the prefix of the subjects on which a node's connection awaits the server's
// answers. Pass it to nats.CustomInboxPrefix when you make a connection for Config.Conn.
func InboxPrefix(cluster, env string, pid PID) string {
	return wire.NewSubjects(cluster, cmp.Or(env, DefaultEnv), string(pid)).Inbox()
}

func permissionsOf(c Config, s Scope) (p Permissions, err error) {
	if s.Role < RoleObserver || s.Role > RoleAdmin {
		return p, &ConfigError{"Role", fmt.Sprintf("%d is none", s.Role)}
	}
	if s.AtMost < 0 || s.AtMost > seat.Max {
		return p, &ConfigError{"AtMost", fmt.Sprintf("%d is not between 1 and %d", s.AtMost, seat.Max)}
	}
	if s.Micro && s.Role == RoleObserver {
		return p, &ConfigError{"Micro", "a passive node is no member"}
	}
	for _, l := range []struct {
		field string
		names *[]string
	}{{"group", &s.Groups}, {"election", &s.Elections}, {"topic", &s.Topics}, {"service", &s.Services}} {
		if len(*l.names) == 0 || slices.Contains(*l.names, "*") {
			*l.names = []string{"*"}
			continue
		}
		for _, name := range *l.names {
			if err := token.Check(l.field, name); err != nil {
				return p, err
			}
		}
	}
	for _, name := range s.Streams {
		if name == "" || strings.ContainsAny(name, ".*> \t\r\n") {
			return p, &ConfigError{"Streams", fmt.Sprintf("%q is no name of a stream", name)}
		}
	}
	for _, subject := range s.Subjects {
		first, _, _ := strings.Cut(subject, ".")
		if first == "" || first == "fab" || strings.ContainsAny(first, "*>$") || strings.HasPrefix(first, "_") || strings.ContainsAny(subject, " \t\r\n") {
			return p, &ConfigError{"Subjects", fmt.Sprintf("%q: a subject begins with a word of the program's own", subject)}
		}
	}
	of := wire.NewSubjects(c.Cluster, c.Env, string(c.PID))
	p = Permissions{Messages: s.messages(c, of), Control: s.control(c, of), Feed: of.Feed() + ".>"}
	p.History = kv.NeedsOf(kv.Name(c.Cluster, c.Env), c.Domain).History[0]
	if s.Role >= RoleMember {
		p.Fetch = kv.MailNeedsOf(kv.Name(c.Cluster, c.Env), c.Domain, string(c.PID)).Fetch
	}
	return p, nil
}

// each builds a subject for every name.
func each(names []string, subject func(string) string) []string {
	out := make([]string, len(names))
	for i, name := range names {
		out[i] = subject(name)
	}
	return out
}

func join(lists ...[]string) (out []string) {
	for _, s := range slices.Concat(lists...) {
		if !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

// slotElections returns the elections behind "lead --at-most" for each of s.Elections. They are listed one by one,
// because a wildcard cannot match part of a subject token.
func (s Scope) slotElections() (names []string) {
	for _, name := range s.Elections {
		if _, _, isSlot := seat.Parse(name); isSlot || name == "*" {
			continue
		}
		for number := range cmp.Or(s.AtMost, DefaultAtMost) {
			names = append(names, seat.Election(name, number+1))
		}
	}
	return names
}

// messages are the subjects of a connection that carries messages.
func (s Scope) messages(c Config, of wire.Subjects) (p Subjects) {
	p.Publish = slices.Concat(
		[]string{of.Peer("*"), of.Everyone()}, each(s.Topics, of.Topic), each(s.Services, of.Service),
		[]string{of.Chunk("*", "*"), of.Reply("*", of.Me) + ">", of.Mark("*") + ">", of.Signal(signalProbe), of.Later()})
	p.Subscribe = []string{of.ReplyAll(), of.BackAll("*"), of.SignalAll("*"), of.Inbox() + ".>", of.LaterAll(of.Me)}
	if s.Role >= RoleMember {
		p.Publish = append(p.Publish, of.Signal(signalOpen), of.Signal(roster.KindSuspect))
		p.Subscribe = slices.Concat(p.Subscribe, []string{of.PeerAll(), of.CastAll(), of.LaterAll(wire.Nobody)},
			each(s.Topics, of.TopicAll), []string{of.ChunkAll()},
			each(s.Services, func(name string) string { return of.ServiceAll(name) + " " + of.QueueGroup() }))
	}
	if s.Role >= RoleCandidate {
		p.Publish = append(p.Publish, of.Signal("*"))
	}
	if s.Micro {
		p.Publish = append(p.Publish, wire.InboxPrefix+">")
		p.Subscribe = append(p.Subscribe, microSubjects(c)...)
	}
	return p
}

// control are the subjects of a connection that carries the bucket.
func (s Scope) control(c Config, of wire.Subjects) (p Subjects) {
	pid := string(c.PID)
	needs := kv.NeedsOf(kv.Name(c.Cluster, c.Env), c.Domain)
	p.Publish = append(p.Publish, needs.Read...)
	if s.Role == RoleObserver || s.Role == RoleAdmin { // people look at the past, and members have no need to
		p.Publish = append(p.Publish, needs.History...)
	}
	p.Subscribe = []string{of.Feed() + ".>", of.Inbox() + ".>"}
	write := func(keys ...string) { p.Publish = append(p.Publish, each(keys, needs.Write)...) }
	mail := kv.MailNeedsOf(kv.Name(c.Cluster, c.Env), c.Domain, pid)
	p.Publish = append(append(p.Publish, of.Mail("*")), mail.Send...)
	for _, name := range s.Streams {
		count, read := wire.ConsumersOf(c.Cluster, c.Env, pid).Needs(kv.API(c.Domain), name)
		if p.Publish = append(p.Publish, count...); s.Role >= RoleMember {
			p.Publish = append(p.Publish, read...)
		}
	}
	p.Publish = append(p.Publish, s.Subjects...)
	if s.Role >= RoleMember {
		p.Publish = append(p.Publish, of.Dead("*"))
		write(lease.KeyPID(pid), lease.KeySession(pid), lease.KeyLater(pid), kv.KeyPages(of.Me))
		write(each(s.Groups, func(g string) string { return lease.KeyGroupMember(g, pid) })...)
		write(each(s.Groups, func(g string) string { return lease.KeyFence(g, "*") })...)
		write(each(s.Groups, func(g string) string { return lease.KeyValue(g, "*") })...)
		p.Publish = append(p.Publish, mail.Take...)
	}
	if s.Role >= RoleCandidate {
		write(kv.KeyOpen, lease.KeyPID("*"), lease.KeyLater(lease.Everybody), kv.KeyPages("*"))
		rosters := append([]string{lease.RosterMembers}, each(s.Groups, lease.RosterGroup)...)
		write(each(s.Elections, lease.KeyElection)...)
		write(each(s.slotElections(), lease.KeyElection)...)
		write(each(s.Elections, func(e string) string { return lease.KeyEntry(e, "*") })...)
		write(each(rosters, lease.KeyRoster)...)
		write(each(rosters, lease.KeyView)...)
		write(each(s.Groups, func(g string) string { return lease.KeyGroupMember(g, "*") })...)
	}
	if s.Role >= RoleAdmin {
		p.Publish = slices.Concat(p.Publish, needs.Create, needs.Repair, needs.Record, mail.Create, mail.Repair)
		write(">")
	}
	return p
}
