package contract

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/lock"
)

// Each row makes a node write a record whose key contains its PID. A process does so, is replaced,
// and does so again after its successor. It still trusts its lease then, like a process that was
// paused between its check of the lease and its write.
func TestReplacedProcessKeepsOffItsSuccessorsRecords(t *testing.T) {
	natstest.Gate(t)
	for _, row := range []struct {
		key   string
		takes time.Duration // until the record is written
		write func(context.Context, *fabric.Node)
	}{
		{bucketkey.Session("a"), time.Second, func(ctx context.Context, node *fabric.Node) {
			node.SetMetaKey(ctx, "time", time.Now().String())
		}},
		{bucketkey.GroupMember("work", "a"), time.Second, func(ctx context.Context, node *fabric.Node) {
			if g, err := balance.Join(ctx, node, outageGroup); err == nil {
				g.Leave(ctx)
			}
		}},
		{bucketkey.JobFollower("a", "work"), time.Second, func(ctx context.Context, node *fabric.Node) {
			workElection(node).Each(ctx, election.Every(time.Hour), func(context.Context, *election.Term, time.Time) error { return nil })
		}},
		{bucketkey.ConsumerReport("a", "work"), 3 * time.Second, func(ctx context.Context, node *fabric.Node) {
			if c, err := consume.Join(ctx, node, outageConsumer); err == nil {
				c.Handle(ctx, func(context.Context, *consume.Message) error { return errWorkFailed })
			}
		}},
		{bucketkey.OverdueWork("a"), 33 * time.Second, func(ctx context.Context, node *fabric.Node) {
			asked, finish := context.WithCancel(ctx)
			defer finish()
			workLocker(node).Do(asked, time.Now().Format("150405"), func(context.Context, *lock.Lock) error {
				finish()
				<-ctx.Done()
				return nil
			})
		}},
	} {
		natstest.RunBubble(t, row.key, func(t *testing.T, s *natstest.Server) {
			c := &outageCell{t: t, server: s}
			join := func(pid fabric.PID) *fabric.Node {
				cfg := c.config(pid, s.Link())
				cfg.Lease = 10 * time.Minute // no renewal tells the process that it was replaced
				return natstest.Must(c.join(t.Context(), cfg))(t)
			}
			write := func(node *fabric.Node) {
				c.background(func(ctx context.Context) { row.write(ctx, node) })
				time.Sleep(row.takes)
			}
			bucket := inside.Host(join("b")).Session.Bucket()
			c.a = join("a")
			c.stream()
			write(c.a)

			endIncarnation(t, bucket, c.a)
			successor := join("a")
			write(successor)
			stored := natstest.Must(bucket.Get(t.Context(), row.key))(t)
			write(c.a)
			inside.Host(c.a).Session.RenewNow() // it finds that its lease is lost, which changes its report
			time.Sleep(3 * time.Second)
			c.a.Leave(natstest.Within(t, time.Second))

			for when, e := range map[string]kv.Entry{"before": stored, "after": natstest.Must(bucket.Get(t.Context(), row.key))(t)} {
				var writer struct{ Inc uint64 }
				natstest.Check(t, json.Unmarshal(e.Value, &writer))
				if want := successor.Incarnation(); writer.Inc != want {
					t.Errorf("%s the former process's write, the record is %s, want one of incarnation %d", when, e.Value, want)
				}
			}
		})
	}
}

// endIncarnation writes the claim with which a challenger ends the incarnation of node.
func endIncarnation(t *testing.T, bucket *kv.Bucket, node *fabric.Node) {
	t.Helper()
	key, inc := bucketkey.PIDClaim(string(node.PID())), node.Incarnation()
	dead := natstest.Must(json.Marshal(lease.PIDRecord{Key: key, State: "dead", PID: string(node.PID()), Inc: inc}))(t)
	natstest.Must(bucket.Put(t.Context(), kv.Write{Key: key, Value: dead, GuardRev: inc}))(t)
}
