package contract

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// leaderlessFor returns a situation in which the server refuses these requests, as replicas do
// while they have no leader.
func leaderlessFor(d time.Duration, requests string) func(*outageCell) context.Context {
	return func(c *outageCell) context.Context {
		elect := c.server.Intercept(requests, func([]byte) []byte {
			return []byte(`{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`)
		})
		time.AfterFunc(d, elect)
		return natstest.Within(c.t, outageCallTimeout)
	}
}

// isRetryable is the condition of the retry loop in docs/reference/errors.md.
func isRetryable(err error) bool {
	return errors.Is(err, fabric.ErrDisconnected) || errors.Is(err, context.DeadlineExceeded)
}

func TestReadsWithoutALeader(t *testing.T) {
	natstest.Gate(t)
	for _, row := range outageRows {
		if row.want != readCall {
			continue
		}
		natstest.RunBubble(t, row.name+"/handover", func(t *testing.T, s *natstest.Server) {
			handover := leaderlessFor(300*time.Millisecond, "$JS.API.STREAM.MSG.GET.KV_fab_c_production")
			natstest.Check(t, row.call(newOutageCell(t, s, handover)))
		})
		natstest.RunBubble(t, row.name+"/no quorum", func(t *testing.T, s *natstest.Server) {
			noQuorum := leaderlessFor(2*outageCallTimeout, "$JS.API.>")
			if err := row.call(newOutageCell(t, s, noQuorum)); err != nil && !isRetryable(err) {
				t.Errorf("got %v, want ErrDisconnected or a timeout", err)
			}
		})
	}
}

// Only the meta leader lists consumers, so these calls depend on it even if every stream has a leader.
func TestListingMailboxesWithoutAMetaLeader(t *testing.T) {
	natstest.Gate(t)
	const listing = "$JS.API.CONSUMER.NAMES.>"
	for name, call := range map[string]func(context.Context, *fabric.Node) error{
		"Durable broadcast": nodetest.BroadcastDurable,
		"status.Read":       nodetest.ReadWholeStatus,
		"Node.Mail":         func(ctx context.Context, n *fabric.Node) error { return errorOf(n.Mail(ctx)) },
	} {
		natstest.RunBubble(t, name+"/handover", func(t *testing.T, s *natstest.Server) {
			c := newOutageCell(t, s, leaderlessFor(400*time.Millisecond, listing)).withMail()
			natstest.Check(t, call(c.begin(), c.a))
		})
		natstest.RunBubble(t, name+"/no quorum", func(t *testing.T, s *natstest.Server) {
			c := newOutageCell(t, s, leaderlessFor(2*outageCallTimeout, listing)).withMail()
			ctx := c.begin()
			if err := call(ctx, c.a); err == nil || ctx.Err() != nil {
				t.Errorf("got %v after %v, want an error before the deadline", err, time.Since(c.began))
			}
		})
	}
}
