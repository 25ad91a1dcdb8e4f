package tests

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/permission"
)

// TestFlawsOfServers holds the table of internal/conn against real servers: each has the flaws that doctor and
// the log of Join name, and no others.
func TestFlawsOfServers(t *testing.T) {
	natstest.Campaign(t)
	observer, err := permission.Entry(permission.User{
		Config: fabric.Config{Cluster: "t", PID: "eye"}, Scope: fabric.Scope{Role: fabric.RoleObserver}, Credential: "secret",
	})
	if err != nil {
		t.Fatal(err)
	}
	users := "accounts { A { jetstream: enabled, users: [ { user: owner, password: secret }\n" + observer + "] } }\nno_auth_user: owner"
	for _, version := range []string{"2.12.1", "2.14.3", ""} {
		t.Run("v"+version, func(t *testing.T) {
			c := natstest.StartSetup(t, 1, natstest.Setup{Versions: []string{version}, Config: users})
			var log bytes.Buffer
			cfg := fabric.Config{Cluster: "t", PID: "a", URL: c.URL(), Logger: slog.New(slog.NewTextHandler(&log, nil))}
			if err := joining(within(t, patience), cfg); err != nil {
				t.Fatal(err)
			}
			doctor, _ := exec.CommandContext(t.Context(), fabricNode(t), "doctor", "-k", "t", "-s", c.URL(), "--nagios").Output()
			_, critical, _ := strings.Cut(string(doctor), "\ncritical server: ")
			for _, flaw := range []struct {
				words string
				has   func(*testing.T, *natstest.Cluster) bool
			}{{"freeze the whole bucket", freezes}, {"delete the bucket", observerDeletes}} {
				has := flaw.has(t, c)
				if strings.Contains(critical, flaw.words) != has || strings.Contains(log.String(), flaw.words) != has {
					t.Errorf("the server can %s: %v; doctor says %q, the log %q", flaw.words, has, critical, log.String())
				}
				c.Stop(0)
				c.Start(0)
				c.WaitReady()
			}
		})
	}
}

// freezes overwrites keys just after they have expired, as fast as the server takes them. It reports whether the
// bucket stops taking writes.
func freezes(t *testing.T, c *natstest.Cluster) bool {
	nc, m := c.Connect(), &nats.Msg{Header: nats.Header{"Nats-TTL": {"1"}}}
	for began := time.Now(); time.Since(began) < 20*time.Second; {
		for i, round := 0, time.Now(); time.Since(round) < 1100*time.Millisecond; i++ {
			if m.Subject = fmt.Sprint("$KV.fab_t_production.n.a.", i); i%1000 != 0 {
				nc.PublishMsg(m) // the next request shows an error
				continue
			}
			var ack struct{ Seq uint64 }
			if answer, err := nc.RequestMsg(m, 10*time.Second); err != nil || json.Unmarshal(answer.Data, &ack) != nil || ack.Seq == 0 {
				t.Logf("frozen after %v: %v", time.Since(began), err)
				return true
			}
		}
	}
	return false
}

// observerDeletes has an empty answer sent to the subject that deletes the bucket, and reports whether that works.
func observerDeletes(t *testing.T, c *natstest.Cluster) bool {
	eye, owner := c.Connect(nats.UserInfo("eye", "secret")), c.Connect()
	if err := eye.PublishRequest("$JS.API.DIRECT.GET.fab_t_production_history", "$JS.API.STREAM.DELETE."+bucket, []byte(`{"seq":99999999}`)); err != nil {
		t.Fatal(err)
	}
	for began := time.Now(); time.Since(began) < 3*time.Second; time.Sleep(50 * time.Millisecond) {
		if m, err := owner.Request("$JS.API.STREAM.INFO."+bucket, nil, time.Second); err == nil && bytes.Contains(m.Data, []byte("stream not found")) {
			return true
		}
	}
	return false
}
