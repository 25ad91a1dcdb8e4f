package nodetest

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

// A SecuredFabric is a server with one user for each process of the fabric t/production. Each user has only
// the permissions of its role, in one of the layouts of docs/permissions.md.
type SecuredFabric struct {
	T        *testing.T
	Layout   permission.Layout
	Base     fabric.Config // Cluster and Env
	Server   *natstest.Server
	Roles    map[fabric.PID]fabric.Role
	Password string // the same for all users
}

// NewSecuredFabric starts the server, with a user for each process in roles.
func NewSecuredFabric(t *testing.T, base fabric.Config, roles map[fabric.PID]fabric.Role, layout permission.Layout, tune ...func(*server.Options)) *SecuredFabric {
	t.Helper()
	r := &SecuredFabric{T: t, Layout: layout, Base: base, Roles: roles, Password: rand.Text()}
	r.Server = natstest.Start(t, append(tune, WithServerConfig(t, r.Accounts(nil)))...)
	return r
}

// Accounts returns the configuration that is printed for the processes, each with its role and its scope.
func (r *SecuredFabric) Accounts(scopes map[fabric.PID]fabric.Scope) string {
	var users []permission.User
	for _, pid := range slices.Sorted(maps.Keys(r.Roles)) {
		scope := scopes[pid]
		scope.Role = r.Roles[pid]
		users = append(users, permission.User{Config: r.config(pid), Scope: scope, Credential: fmt.Sprintf("%q", r.Password)})
	}
	return natstest.Must(permission.Accounts(r.Layout, users))(r.T)
}

func (r *SecuredFabric) config(pid fabric.PID) fabric.Config {
	return fabric.Config{Cluster: r.Base.Cluster, Env: r.Base.Env, PID: pid}
}

// ConfigAs returns the configuration with which pid joins as its own user.
func (r *SecuredFabric) ConfigAs(pid fabric.PID, tune ...func(*fabric.Config)) fabric.Config {
	cfg := r.config(pid)
	cfg.URL, cfg.Role, cfg.Logger = r.Server.URL(), r.Roles[pid], slog.New(slog.NewTextHandler(r.T.Output(), nil)).With("node", string(pid))
	cfg.Inbox.MembersOnly = true
	cfg.Lease = 15 * time.Second // nobody is to lose it because the machine is busy
	cfg.NATS = []nats.Option{nats.UserInfo(string(pid), r.Password)}
	if r.Layout != permission.Shared {
		cfg.Control = []nats.Option{nats.UserInfo(string(pid)+".ctl", r.Password)}
	}
	for _, f := range tune {
		f(&cfg)
	}
	return cfg
}

// Join joins as pid, with what its user may do.
func (r *SecuredFabric) Join(pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	r.T.Helper()
	n, err := fabric.Join(natstest.Within(r.T, WaitTimeout), r.ConfigAs(pid, tune...))
	if err != nil {
		r.T.Fatalf("join as %s: %v\n%s", pid, err, r.Server.Logs())
	}
	r.T.Cleanup(func() {
		if err := n.Leave(natstest.Within(r.T, WaitTimeout)); err != nil {
			r.T.Logf("leave %s: %v", pid, err)
		}
	})
	return n
}

// CreateBucket creates the bucket as the admin, because the other roles may not.
func (r *SecuredFabric) CreateBucket() {
	r.T.Helper()
	natstest.Check(r.T, r.Join("root").Leave(natstest.Within(r.T, WaitTimeout)))
}

// CheckNoViolations fails the test if the server's log reports a violation of permissions.
func CheckNoViolations(t *testing.T, s *natstest.Server) {
	t.Helper()
	if lines := s.Violations(); len(lines) > 0 {
		t.Errorf("the server refused %d times:\n%s", len(lines), lines)
	}
}
