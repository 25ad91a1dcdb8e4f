package tests

import (
	"bytes"
	"log/slog"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

func allowOldServer(c *fabric.Config) { c.AllowOldServer = true }

// TestFlawsOfServers: with real servers, doctor and the log of Join name the flaws of the table in internal/nats/conn. An
// observer can delete the bucket if and only if they say so.
func TestFlawsOfServers(t *testing.T) {
	natstest.Campaign(t)
	observer, err := permission.Entry(permission.User{
		Config: fabric.Config{Cluster: "t", PID: "eye"}, Scope: fabric.Scope{Role: fabric.RoleObserver}, Credential: "secret",
	})
	natstest.Check(t, err)
	users := "accounts { A { jetstream: enabled, users: [ { user: owner, password: secret }\n" + observer + "] } }\nno_auth_user: owner"
	for _, version := range []string{"2.12.1", "2.14.3", ""} {
		t.Run("v"+version, func(t *testing.T) {
			c := natstest.StartSetup(t, 1, natstest.Setup{Versions: []string{version}, Config: users})
			var log bytes.Buffer
			cfg := fabric.Config{Cluster: "t", PID: "a", URL: c.URL(), AllowOldServer: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}
			natstest.Check(t, nodetest.TryJoin(natstest.Within(t, nodetest.WaitTimeout), cfg))
			doctor, _ := exec.CommandContext(t.Context(), fabricNode(t), "doctor", "-k", "t", "-s", c.URL(), "--nagios").Output()
			_, critical, _ := strings.Cut(string(doctor), "\ncritical server: ")
			// The freeze needs a race inside the server, which a client cannot bring about at will.
			for words, has := range map[string]bool{"delete the bucket": observerDeletes(t, c), "freeze the whole bucket": version == "2.14.3"} {
				if strings.Contains(critical, words) != has || (strings.Count(log.String(), words) == 1) != has {
					t.Errorf("the server can %s: %v; doctor says %q, the log %q", words, has, critical, log.String())
				}
			}
		})
	}
}

// observerDeletes tries, as an observer, to have an empty reply sent to the subject that deletes the
// bucket. It reports whether the bucket was deleted.
func observerDeletes(t *testing.T, c *natstest.Cluster) bool {
	eye, owner := c.Connect(nats.UserInfo("eye", "secret")), c.Connect()
	natstest.Check(t, eye.PublishRequest("$JS.API.DIRECT.GET.fab_t_production_history", "$JS.API.STREAM.DELETE."+nodetest.Bucket, []byte(`{"seq":99999999}`)))
	for began := time.Now(); time.Since(began) < 3*time.Second; time.Sleep(50 * time.Millisecond) {
		if m, err := owner.Request("$JS.API.STREAM.INFO."+nodetest.Bucket, nil, time.Second); err == nil && bytes.Contains(m.Data, []byte("stream not found")) {
			return true
		}
	}
	return false
}

// nats-server 2.11.0 to 2.11.3 answer with the newest records for a time before the first one. The history must
// still have what happened, and no members before the fabric began.
func TestHistoryOnOldServers(t *testing.T) {
	natstest.Campaign(t)
	c := natstest.StartSetup(t, 1, natstest.Setup{Versions: []string{"2.11.3"}})
	nodetest.Join(t, c.URL(), "web-1", allowOldServer)
	history := func(args ...string) (string, error) {
		args = append([]string{"history", "-k", "t", "-s", c.URL()}, args...)
		out, err := exec.CommandContext(t.Context(), fabricNode(t), args...).CombinedOutput()
		return string(out), err
	}
	nodetest.Until(t, func() error {
		out, err := history()
		return nodetest.ErrorUnless(strings.Contains(out, "web-1 joined"), "the history lacks the join: %v, %s", err, out)
	})
	out, err := history("--at", time.Now().Add(-time.Hour).Format(time.RFC3339))
	if err == nil || !strings.Contains(out, "nothing is recorded of that time") {
		t.Errorf("an hour before the fabric began: %v, %s", err, out)
	}
}
