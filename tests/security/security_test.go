package security

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

// defaultRoles are the processes of a nodetest.SecuredFabric, and their roles.
var defaultRoles = map[fabric.PID]fabric.Role{
	"root": fabric.RoleAdmin, "c1": fabric.RoleCandidate, "c2": fabric.RoleCandidate,
	"m1": fabric.RoleMember, "m2": fabric.RoleMember, "mallory": fabric.RoleMember, "o1": fabric.RoleObserver,
}

// newSecuredFabricWithStreams returns a fabric whose bucket exists, and a client of an additional user who
// owns streams. scopes says which streams the processes may use.
func newSecuredFabricWithStreams(t *testing.T, layout permission.Layout, scopes map[fabric.PID]fabric.Scope) (*nodetest.SecuredFabric, jetstream.JetStream) {
	t.Helper()
	r := &nodetest.SecuredFabric{T: t, Layout: layout, Base: fabric.Config{Cluster: "t"}, Roles: defaultRoles, Password: "secret"}
	account := permission.AccountControl
	if layout == permission.Shared {
		account = permission.AccountShared
	}
	const owner = "{ user: owner, password: secret }"
	before, after, _ := strings.Cut(r.Accounts(scopes), account+" {")
	if layout == permission.Isolated { // this account has no users yet
		after = "\nusers: [" + owner + "]" + after
	} else {
		after = strings.Replace(after, "users: [", "users: [ "+owner, 1)
	}
	r.Server = natstest.Start(t, nodetest.WithServerConfig(t, before+account+" {"+after))
	r.CreateBucket()
	return r, natstest.JetStream(t, r.Server.Connect(nats.UserInfo("owner", r.Password)))
}

// forEachLayout runs f in each layout, in parallel with other tests.
func forEachLayout(t *testing.T, f func(t *testing.T, r *nodetest.SecuredFabric), tune ...func(*server.Options)) {
	t.Parallel()
	for _, layout := range permission.Layouts {
		t.Run(string(layout), func(t *testing.T) {
			t.Parallel()
			f(t, nodetest.NewSecuredFabric(t, fabric.Config{Cluster: "t"}, defaultRoles, layout, tune...))
		})
	}
}

// An attacker has the credentials of a process, and uses them with a plain NATS client.
type attacker struct {
	r   *nodetest.SecuredFabric
	pid fabric.PID
	// The connections that carry messages and the bucket; one and the same if Shared.
	msg, ctl *nats.Conn
}

func newAttacker(r *nodetest.SecuredFabric, pid fabric.PID) *attacker {
	r.T.Helper()
	inbox := nats.CustomInboxPrefix(fabric.InboxPrefix("t", "", pid))
	a := &attacker{r: r, pid: pid, msg: r.Server.Connect(nats.UserInfo(string(pid), r.Password), inbox, nats.NoEcho())}
	a.ctl = a.msg
	if r.Layout != permission.Shared {
		a.ctl = r.Server.Connect(nats.UserInfo(string(pid)+".ctl", r.Password), inbox, nats.NoEcho())
	}
	return a
}

// refused calls do, and reports whether the server answered with a permissions violation on nc.
func (a *attacker) refused(nc *nats.Conn, do func() error) bool {
	a.r.T.Helper()
	before := nc.LastError()
	natstest.Check(a.r.T, do())
	natstest.Flush(a.r.T, nc)
	after := nc.LastError()
	return after != before && errors.Is(after, nats.ErrPermissionViolation)
}

// mayPublish and maySubscribe report whether the server lets it.
func (a *attacker) mayPublish(nc *nats.Conn, m *nats.Msg) bool {
	a.r.T.Helper()
	return !a.refused(nc, func() error { return nc.PublishMsg(m) })
}

// A subject may be followed by a blank and a queue group.
func (a *attacker) maySubscribe(nc *nats.Conn, subject string) bool {
	a.r.T.Helper()
	subject, queue, _ := strings.Cut(subject, " ")
	return !a.refused(nc, func() error {
		_, err := nc.QueueSubscribeSync(subject, queue)
		return err
	})
}

// userOf returns a user with the password p, and just the permissions that are printed for it.
func userOf(cfg fabric.Config, scope fabric.Scope) *server.User {
	p := must(cfg.Permissions(scope)).All()
	return &server.User{Username: string(cfg.PID), Password: "p", Permissions: &server.Permissions{
		Publish: &server.SubjectPermission{Allow: p.Publish}, Subscribe: &server.SubjectPermission{Allow: p.Subscribe},
	}}
}

// TestMicroScope: with the scope Micro a member answers as a micro service, and plain
// NATS clients, and the server refuses nothing. Without it, it does not join as one.
func TestMicroScope(t *testing.T) {
	s := natstest.Start(t, func(o *server.Options) {
		o.Users = []*server.User{{Username: "root", Password: "p"}}
		for pid, scope := range map[fabric.PID]fabric.Scope{
			"m1": {Role: fabric.RoleMember, Micro: true}, "m2": {Role: fabric.RoleMember},
		} {
			o.Users = append(o.Users, userOf(fabric.Config{Cluster: "t", PID: pid}, scope))
		}
	})
	as := func(pid fabric.PID, role fabric.Role) fabric.Config {
		return fabric.Config{
			Cluster: "t", PID: pid, URL: s.URL(), Role: role, Micro: true,
			NATS: []nats.Option{nats.UserInfo(string(pid), "p")},
		}
	}
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	for _, c := range []fabric.Config{as("root", fabric.RoleAdmin), as("m1", fabric.RoleMember)} {
		n := natstest.Must(fabric.Join(ctx, c))(t)
		defer nodetest.Leave(t, n)
		if c.PID == "m1" {
			go n.Handle(ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) { return bytes.ToUpper(m.Data), nil })
		}
	}
	plain := s.Connect(nats.UserInfo("root", "p"))
	for subject, want := range map[string]string{
		"$SRV.PING.fab-t.production_m1": "", "$SRV.INFO.fab-t.production_m1": "", "$SRV.STATS.fab-t.production_m1": "",
		"fab.t.production.u.m1.ext": "HELLO",
	} {
		m, err := plain.Request(subject, []byte("hello"), nodetest.WaitTimeout)
		if err != nil || want != "" && string(m.Data) != want {
			t.Errorf("%s: %v, %v", subject, m, err)
		}
	}
	nodetest.CheckNoViolations(t, s)
	err := nodetest.TryJoin(ctx, as("m2", fabric.RoleMember))
	if e, ok := errors.AsType[*fabric.PermissionError](err); !ok || e.Op != "subscribe" {
		t.Errorf("without the scope: %v, want a *PermissionError", err)
	}
	if _, err := as("x", 0).Permissions(fabric.Scope{Role: fabric.RoleObserver, Micro: true}); !errors.Is(err, fabric.ErrConfig) {
		t.Errorf("an observer's: %v, want ErrConfig", err)
	}
}
