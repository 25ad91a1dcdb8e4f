package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestPostponeRequest pins the log position in nats-server's private vote request, and its effect.
func TestPostponeRequest(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	for i := range cfgs {
		cfgs[i].NoEarlyElections = true // only the test sends requests
	}
	longer, shorter := loseLeaderDuringWrite(t, cfgs)
	system := connectAsSystem(t, longer)
	group, g := embedded.RaftGroupOf(longer, bucketStream)
	replies := natstest.Must(system.SubscribeSync(nats.NewInbox()))(t)

	// Both requests are sent at once, so that no replica campaigns between them.
	g.Term++
	natstest.Check(t, system.PublishRequest(embedded.VoteSubject(group), nats.NewInbox(), embedded.VoteRequest(g.Term, g.ID)))
	natstest.Check(t, system.PublishRequest(embedded.VoteSubject(group), replies.Subject, embedded.PostponeRequest(g)))
	for range 2 {
		reply := natstest.Must(replies.NextMsg(time.Minute))(t).Data // the term, the ID and flags
		fromShorter := string(reply[8:16]) == bucketReplica(shorter).ID
		if granted := reply[16]&1 != 0; granted != fromShorter {
			t.Errorf("granted = %v, want %v: only the shorter log must grant the vote", granted, fromShorter)
		}
	}

	// A campaign of the shorter log would take one more term.
	natstest.Eventually(t, "the longer log to win", func() bool { return bucketReplica(longer).Leader == g.ID })
	if got := bucketReplica(longer).Term; got != g.Term+1 {
		t.Errorf("the longer log has won in term %d, want %d", got, g.Term+1)
	}
}

// Only the longer log can win the election, and nats-server then serves nothing until the next
// heartbeat. So if the other server is the first to serve, the leadership was passed on to it.
func TestWinnerWithLongerLogPassesLeadershipOn(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()

	// On a busy machine, the heartbeat may come before the monitor's tick.
	const attempts = 3
	for range attempts {
		var passedOn bool
		t.Run("attempt", func(t *testing.T) {
			longer, shorter := loseLeaderDuringWrite(t, memberConfigs(t))
			natstest.Eventually(t, "a leader that serves", func() bool {
				passedOn = bucketReplica(shorter).LeaderSince != nil
				return passedOn || bucketReplica(longer).LeaderSince != nil
			})

			js := natstest.JetStream(t, connect(t, shorter))
			retry(t, "read the last write", time.Second, func(ctx context.Context) error {
				stream, err := js.Stream(ctx, bucketStream)
				if err != nil {
					return err
				}
				m, err := stream.GetLastMsgForSubject(ctx, "$KV.B.k")
				if err == nil && string(m.Data) != lastWrite {
					err = fmt.Errorf("got %q, want %q", m.Data, lastWrite)
				}
				return err
			})
		})
		if passedOn {
			return
		}
	}
	t.Errorf("the winner has waited for its heartbeat in all %d elections", attempts)
}

func bucketReplica(s *embedded.Server) server.RaftzGroup {
	_, g := embedded.RaftGroupOf(s, bucketStream)
	return g
}

// lastWrite is the value that only one follower has received.
const lastWrite = "on two servers"

// loseLeaderDuringWrite starts three servers, and cuts off the bucket's leader after its last write
// has reached only one follower. It returns the followers with the longer and the shorter log.
func loseLeaderDuringWrite(t *testing.T, cfgs []embedded.Config) (longer, shorter *embedded.Server) {
	t.Helper()
	toLonger := []*natstest.Proxy{routeThroughProxy(t, cfgs, 0, 1), routeThroughProxy(t, cfgs, 1, 0)}
	toShorter := []*natstest.Proxy{routeThroughProxy(t, cfgs, 0, 2), routeThroughProxy(t, cfgs, 2, 0)}
	srvs := startAll(t, cfgs)
	nc := connect(t, srvs[0])
	kv := createReplicatedBucket(t, nc)

	retry(t, "move the leader to n1", time.Second, func(ctx context.Context) error {
		if _, g := awaitSettledGroup(t, srvs); g.Leader == g.ID {
			return nil
		}
		_, err := nc.RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+bucketStream, []byte(`{"placement":{"preferred":"n1"}}`))
		return errors.Join(errors.New("another server leads"), err)
	})
	put(t, kv, "on three servers")

	cut := func(link []*natstest.Proxy) {
		for _, p := range link {
			p.Cut()
			t.Cleanup(p.Heal)
		}
	}
	cut(toShorter)
	put(t, kv, lastWrite)
	cut(toLonger)
	return srvs[1], srvs[2]
}
