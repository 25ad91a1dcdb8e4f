package fabric_test

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

// The reply subjects of pulls must be permitted, and must keep their numbers between accounts.
func TestMailboxPullsAgainInEachLayout(t *testing.T) {
	natstest.Long(t)
	for _, layout := range append([]permission.Layout{permission.None}, permission.Layouts...) {
		t.Run(string(layout), func(t *testing.T) {
			cfg := fabric.Config{Cluster: "c", PID: "b", Role: fabric.RoleAdmin}
			user := permission.User{Config: cfg, Scope: fabric.Scope{Role: cfg.Role}, Credential: "secret"}
			accounts := natstest.Must(permission.Accounts(layout, []permission.User{user}))(t)
			path := filepath.Join(t.TempDir(), "accounts.conf")
			natstest.Check(t, os.WriteFile(path, []byte(accounts), 0o600))

			cfg.NATS = []nats.Option{nats.UserInfo("b", "secret")}
			if layout == permission.Split || layout == permission.Isolated {
				cfg.Control = []nats.Option{nats.UserInfo("b.ctl", "secret")}
			}

			natstest.FakeTime(t, func(t *testing.T) {
				c := memcluster.Start(t, func(o *server.Options) {
					parsed := natstest.Must(server.ProcessConfigFile(path))(t)
					o.Accounts = parsed.Accounts
					o.Users = parsed.Users
				})
				b := joinWithOverlappingPulls(t, c, cfg, 3)

				c.StepDownStreams()
				time.Sleep(200 * time.Millisecond)

				checkMailboxIsPulling(t, b)
			})
		})
	}
}

// firstAdminPermissions returns what the first release has printed for the admin a of the fabric
// c1/test. TestGoldenPermissions checks that later releases only add to that.
func firstAdminPermissions(t *testing.T) *server.Permissions {
	t.Helper()
	golden := natstest.Must(os.ReadFile("../tests/testdata/level1/permission.txt"))(t)
	_, rest, _ := strings.Cut(string(golden), "\nadmin ")
	line, _, _ := strings.Cut(rest, "\n")
	var printed struct {
		Messages, Control struct{ Publish, Subscribe map[string]bool }
	}
	natstest.Check(t, json.Unmarshal([]byte(natstest.Must(strconv.Unquote(line))(t)), &printed))

	allow := func(messages, control map[string]bool) *server.SubjectPermission {
		maps.Copy(messages, control)
		return &server.SubjectPermission{Allow: slices.Sorted(maps.Keys(messages))}
	}
	return &server.Permissions{
		Publish:   allow(printed.Messages.Publish, printed.Control.Publish),
		Subscribe: allow(printed.Messages.Subscribe, printed.Control.Subscribe),
	}
}

// Operators keep the permissions that an earlier release has printed.
func TestMailboxPullsUnderTheFirstPermissions(t *testing.T) {
	natstest.Medium(t)
	permissions := firstAdminPermissions(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) {
			o.Users = []*server.User{{Username: "a", Password: "secret", Permissions: permissions}}
		})
		s.Restart()
		a := join(t, s, "a", func(c *fabric.Config) {
			c.Cluster, c.Env = "c1", "test"
			c.NATS = append(c.NATS, nats.UserInfo("a", "secret"))
			c.Mailbox = fabric.Mailbox{On: true, InFlight: 1}
		})

		for range 3 { // each has its own pull
			checkMailboxIsPulling(t, a)
		}
	})
}
