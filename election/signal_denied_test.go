package election_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A process with an observer's permissions sends requests that only candidates may send. Each error names the refused subject.
func TestRefusedRequestNamesThePermission(t *testing.T) {
	natstest.Slow(t)
	allowed := natstest.Must(fabric.Config{Cluster: "c", PID: "eye"}.Permissions(fabric.Scope{Role: fabric.RoleObserver}))(t).All()
	s := natstest.Start(t, func(o *server.Options) {
		o.Users = []*server.User{{Username: "host", Password: "pw"}, {Username: "eye", Password: "pw", Permissions: &server.Permissions{
			Publish: &server.SubjectPermission{Allow: allowed.Publish}, Subscribe: &server.SubjectPermission{Allow: allowed.Subscribe},
		}}}
	})
	joinAs := func(user string) *election.Election {
		cfg := fabric.Config{Cluster: "c", PID: fabric.PID(user), URL: s.URL(), Passive: user == "eye", NATS: []nats.Option{nats.UserInfo(user, "pw")}}
		node := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
		t.Cleanup(func() { _ = node.Leave(context.WithoutCancel(t.Context())) })
		return electionWithGrace(t, node, 0)
	}
	campaign(t, joinAs("host"))
	eye := joinAs("eye")
	if _, err := eye.Waiting(within(t, 10*time.Second)); err != nil {
		t.Errorf("Waiting = %v, but an observer may list the candidates", err)
	}
	for name, request := range map[string]func(context.Context) error{
		"AskRun":      func(ctx context.Context) error { _, err := eye.AskRun(ctx); return err },
		"AskResign":   func(ctx context.Context) error { _, err := eye.AskResign(ctx); return err },
		"AskTransfer": func(ctx context.Context) error { _, err := eye.AskTransfer(ctx, ""); return err },
	} {
		err := request(within(t, 5*time.Second))
		if denied, ok := errors.AsType[*fabric.PermissionError](err); !ok || denied.Subject == "" {
			t.Errorf("%s = %v, want a PermissionError with its subject", name, err)
		}
	}
}
