package fabric_test

import (
	"os"
	"path/filepath"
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
