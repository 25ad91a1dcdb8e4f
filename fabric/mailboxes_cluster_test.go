package fabric_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A process whose inbox is full has no waiting pull, so its mailbox looks like a crashed one's.
func TestRemoveMailboxesOfABusyProcess(t *testing.T) {
	natstest.Long(t)
	const (
		lease    = 5 * time.Second
		messages = 8
	)
	// This user may not probe a process, like the one of Config.Control.
	control := &server.User{Username: "control", Password: "p", Permissions: &server.Permissions{
		Publish: &server.SubjectPermission{Deny: []string{"fab.c.production.r.>"}},
	}}
	withUsers := func(o *server.Options) {
		o.NoAuthUser = "root"
		o.Users = []*server.User{{Username: "root", Password: "p"}, control}
	}

	natstest.FakeTime(t, func(t *testing.T) {
		c := memcluster.Start(t, withUsers)
		config := func(pid fabric.PID, link *memcluster.Link) fabric.Config {
			return fabric.Config{
				Cluster: "c", PID: pid, Lease: lease,
				URL: memcluster.URLs, NATS: link.Options(), Logger: natstest.Logger(t, string(pid)),
			}
		}
		sender := natstest.Must(fabric.Join(within(t, time.Minute), config("sender", c.Link(0))))(t)
		defer leave(t, sender)
		stored := func(pid fabric.PID) int {
			for _, count := range natstest.Must(sender.Mail(within(t, time.Minute)))(t) {
				if count.PID == pid {
					return int(count.Waiting)
				}
			}
			return 0
		}

		for i, tt := range []struct {
			name       string
			killedFor  time.Duration // 0: the process keeps running
			cutOffFor  time.Duration
			tapped     bool // a subscriber on a wildcard gets the probe
			asControl  bool
			wantErr    error
			wantStored int
		}{
			{name: "it is running", wantErr: fabric.ErrPIDInUse, wantStored: messages},
			{name: "it is running, and the probe is refused", asControl: true, wantErr: fabric.ErrPIDInUse, wantStored: messages},
			{name: "it is reconnecting", cutOffFor: 2 * time.Second, wantErr: fabric.ErrPIDInUse, wantStored: messages},
			{name: "it was just killed", killedFor: 10 * time.Millisecond},
			{name: "it was just killed, and the probe is refused", killedFor: 10 * time.Millisecond, asControl: true},
			{name: "its lease has expired, beside a subscriber", killedFor: lease + time.Second, tapped: true},
		} {
			pid, link := fabric.PID(fmt.Sprint("busy-", i)), c.Link(1)
			cfg := config(pid, link)
			cfg.Mailbox.On = true
			cfg.Inbox.Bytes = 1 << 20
			busy := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
			for range messages {
				mustSendMail(t, sender, pid, string(make([]byte, 300_000)))
			}
			time.Sleep(9 * time.Second) // until its last pull has expired

			if tt.tapped {
				natstest.Must(c.Connect(0).Subscribe("fab.c.production.r."+string(pid)+".>", func(*nats.Msg) {}))(t)
			}
			if tt.killedFor > 0 {
				crash(busy, link.Link)
				time.Sleep(tt.killedFor)
			}
			if tt.cutOffFor > 0 {
				link.Cut()
				time.AfterFunc(tt.cutOffFor, link.Heal)
			}
			admin := config("admin", c.Link(2))
			if tt.asControl {
				admin.NATS = append(admin.NATS, nats.UserInfo(control.Username, control.Password))
			}

			err := fabric.RemoveMailboxes(within(t, lease+2*time.Second), admin, pid)

			if !errors.Is(err, tt.wantErr) {
				t.Errorf("%s: RemoveMailboxes = %v, want %v", tt.name, err, tt.wantErr)
			}
			if got := stored(pid); got != tt.wantStored {
				t.Errorf("%s: %d messages are left, want %d", tt.name, got, tt.wantStored)
			}
			crash(busy, link.Link)
		}
	})
}
