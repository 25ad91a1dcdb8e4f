package status_test

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A role starts one kind of work on a node.
type role func(*testing.T, *fabric.Node)

func candidateOf(name string) role {
	return func(t *testing.T, n *fabric.Node) {
		go electionOf(t, n, name).Lead(n.Context(), func(ctx context.Context, _ *election.Term) error { <-ctx.Done(); return nil })
	}
}

func serverOf(name string) role {
	return func(_ *testing.T, n *fabric.Node) {
		go n.Serve(n.Context(), name, 1, func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil })
	}
}

func noRole(*testing.T, *fabric.Node) {}

// start joins a member that is in no group, and returns when its session states its work.
func (c *testFabric) start(pid fabric.PID, r role) {
	c.t.Helper()
	c.conns[pid] = c.s.Connect()
	c.members[pid] = natstest.Must(fabric.Join(c.t.Context(), fabric.Config{Cluster: "shop", PID: pid, Conn: c.conns[pid]}))(c.t)
	r(c.t, c.members[pid])
	time.Sleep(fabric.DefaultLease / 2)
}

func TestOnlyTheSameWorkReplacesAMember(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct{ same, other role }{
		"a standby, and a candidate of another election": {same: candidateOf("mailer"), other: candidateOf("reports")},
		"a standby, and a member without work":           {same: candidateOf("mailer"), other: noRole},
		"a member without work, and a candidate":         {same: noRole, other: candidateOf("reports")},
		"the members of two services":                    {same: serverOf("resize"), other: serverOf("search")},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newTestFabric(t, s)
			c.start("first", tt.same)
			c.start("crashed", tt.same)
			c.kill("crashed")

			c.start("unrelated", tt.other)
			time.Sleep(fabric.DefaultLease)
			wantCodes(c, "with an unrelated member", status.CodeMemberFailed)

			c.start("successor", tt.same)
			if got := wantCodes(c, "with a successor").Gone[0].ReplacedBy; got != "successor" {
				t.Errorf("ReplacedBy = %q, want successor", got)
			}
		})
	}
}

// A process writes its first session before it starts any work, so that session is no evidence.
func TestNewMemberReplacesNobodyBeforeItsWorkIsKnown(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s)
		c.start("first", noRole)
		c.start("crashed", noRole)
		c.kill("crashed")
		time.Sleep(2 * fabric.DefaultLease)

		candidateOf("reports")(t, join(t, s.Link(), "unrelated"))
		wantCodes(c, "before its first renewal", status.CodeMemberFailed)
	})
}

// A batch that is started again after a crash finishes and leaves, and so does a pod in a deploy.
func TestReplacementCountsAfterItHasLeft(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s)
		c.start("first", noRole)
		c.start("crashed", serverOf("resize"))
		c.kill("crashed")
		time.Sleep(2 * fabric.DefaultLease)

		c.start("unrelated", serverOf("search"))
		c.leave("unrelated")
		time.Sleep(time.Second)
		wantCodes(c, "after an unrelated member has left", status.CodeMemberFailed)

		c.start("successor", serverOf("resize"))
		c.leave("successor")
		time.Sleep(time.Second)
		wantCodes(c, "after the successor has left")
	})
}

// The partitions are unassigned again, but because of the second crash.
func TestReplacedConsumerStaysReplacedAfterTheNextCrash(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("hook-1", consume.Config{}, succeed)
		o.kill("hook-1")
		time.Sleep(2 * fabric.DefaultLease)
		o.consume("hook-2", consume.Config{}, succeed)
		o.after(time.Second)

		o.kill("hook-2")
		time.Sleep(2 * fabric.DefaultLease)

		f := wantCodes(o.testFabric, "after the second crash", status.CodeMemberFailed, status.CodeGroupUnassigned)
		if got := f.Problems[0].PID; got != "hook-2" {
			t.Errorf("the failed member is %s, want hook-2", got)
		}
	})
}
