package contract

import (
	"context"
	"path/filepath"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/election/crontab"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/fabric/classic/raft"
	"github.com/natsfabric/natsfabric/fabric/middleware"
	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/fabric/typed/protobuf"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
)

// A memoryRow makes one call with arguments from the loan of c, and passes its results to c.keep.
type memoryRow struct {
	name string // of the call; after a space, that of a variant
	call func(c *memoryCall)
}

// memoryRows has each public call that takes a string, a slice, a map or a message. The rows share
// one fabric, and run in this order.
var memoryRows = []memoryRow{
	// Messages.
	{"fabric.Node.Send", func(c *memoryCall) { c.keep(c.a.Send(c.ctx, c.pid("b"), c.data())) }},
	{"fabric.Node.Send in parts", func(c *memoryCall) { c.keep(c.a.Send(c.ctx, "b", c.largeData())) }},
	{"fabric.Node.Broadcast", func(c *memoryCall) { c.keep(c.a.Broadcast(c.ctx, c.data())) }},
	{"fabric.Node.Publish", func(c *memoryCall) { c.keep(c.a.Publish(c.ctx, c.str("room"), c.data())) }},
	{"fabric.Node.SendMsg", sendMsg(fabric.Message{To: "b"})},
	{"fabric.Node.SendMsg to itself", sendMsg(fabric.Message{To: "a"})},
	{"fabric.Node.SendMsg to nobody", sendMsg(fabric.Message{To: "nobody"})},
	{"fabric.Node.SendMsg to everyone", sendMsg(fabric.Message{To: fabric.Everyone})},
	{"fabric.Node.SendMsg to a topic", sendMsg(fabric.Message{Topic: "hall"})},
	{"fabric.Node.SendMsg to a subject", sendMsg(fabric.Message{To: fabric.External, Topic: "plain"})},
	{"fabric.Node.SendMsg Reliable", sendMsg(fabric.Message{To: "b", Mode: fabric.Reliable})},
	{"fabric.Node.SendMsg Reliable to everyone", sendMsg(fabric.Message{To: fabric.Everyone, Mode: fabric.Reliable})},
	{"fabric.Node.SendMsg Acked", sendMsg(fabric.Message{To: "b", Mode: fabric.Acked})},
	{"fabric.Node.SendMsg Acked to everyone", sendMsg(fabric.Message{To: fabric.Everyone, Mode: fabric.Acked})},
	{"fabric.Node.SendMsg Durable", sendMsg(fabric.Message{To: "away", Mode: fabric.Durable})},
	{"fabric.Node.SendMsg Durable to everyone", sendMsg(fabric.Message{To: fabric.Everyone, Mode: fabric.Durable})},
	{"fabric.Node.SendMsg Durable without a header", func(c *memoryCall) {
		c.keep(c.a.SendMsg(c.ctx, &fabric.Message{To: "away", Mode: fabric.Durable, Type: c.str("Type"), Data: c.data()}))
	}},
	{"fabric.Node.SendMsg with only a Type", func(c *memoryCall) { c.keep(c.a.SendMsg(c.ctx, &fabric.Message{To: "b", Type: c.str("Type")})) }},
	{"fabric.Node.SendMsg with only a Header", func(c *memoryCall) { c.keep(c.a.SendMsg(c.ctx, &fabric.Message{To: "b", Header: c.header()})) }},
	{"fabric.Node.SendMsg with only a subject", func(c *memoryCall) {
		c.keep(c.a.SendMsg(c.ctx, &fabric.Message{To: fabric.External, Topic: c.str("bare")}))
	}},
	{"fabric.Node.SendMsg with a key that nats.go refuses", func(c *memoryCall) {
		c.keepFailure(c.a.SendMsg(c.ctx, &fabric.Message{To: "b", Header: nats.Header{c.str("a/b"): {"c"}}}))
	}},
	{"fabric.Node.Request", func(c *memoryCall) { c.keep(c.a.Request(c.ctx, c.pid("b"), c.data())) }},
	{"fabric.Node.RequestMsg", func(c *memoryCall) { c.keep(c.a.RequestMsg(c.ctx, c.message(fabric.Message{To: "b"}))) }},
	{"fabric.Node.RequestMsg to itself", func(c *memoryCall) { c.keepFailure(c.a.RequestMsg(c.ctx, c.message(fabric.Message{To: "a"}))) }},
	{"fabric.Node.Anycast", func(c *memoryCall) { c.keep(c.a.Anycast(c.ctx, c.str("shop"), c.data())) }},
	{"fabric.Node.AnycastMsg", func(c *memoryCall) { c.keep(c.a.AnycastMsg(c.ctx, c.str("shop"), c.message(fabric.Message{}))) }},
	{"fabric.Node.Gather", func(c *memoryCall) {
		c.keep(collect(c.a.Gather(c.ctx, fabric.Query{Topic: c.str("poll"), Count: 1, Type: c.str("Type"), Header: c.header()}, c.data())))
	}},
	{"fabric.Message.Reply", func(c *memoryCall) {
		c.answerRequest(c.b, func(m *fabric.Message) error { return m.Reply(c.ctx, c.data()) })
	}},
	{"fabric.Message.ReplyMsg", func(c *memoryCall) {
		c.answerRequest(c.b, func(m *fabric.Message) error { return m.ReplyMsg(c.ctx, c.message(fabric.Message{})) })
	}},
	{"fabric.Message.ReplyMsg to itself", func(c *memoryCall) {
		c.answerRequest(c.a, func(m *fabric.Message) error { return m.ReplyMsg(c.ctx, c.message(fabric.Message{})) })
	}},
	{"fabric.Node.ReceiveInto", func(c *memoryCall) {
		c.keepFailure(c.a.Send(c.ctx, "a", nil), c.a.ReceiveInto(c.ctx, c.message(fabric.Message{})))
	}},
	{"fabric.Node.Serve", func(c *memoryCall) { c.keepFailure(c.a.Serve(c.ctx, c.str("desk"), 1, echo)) }},
	{"fabric.Node.HandleTopic", func(c *memoryCall) { c.keepFailure(c.a.HandleTopic(c.ctx, c.str("news"), 1, echo)) }},
	{"fabric.Node.JoinTopic", func(c *memoryCall) { c.keep(c.a.JoinTopic(c.ctx, c.str("lobby"))) }},
	{"fabric.Node.Tap", func(c *memoryCall) { c.keepFailure(collect(c.a.Tap(c.ctx, c.str("b")))) }},
	{"fabric.Node.OpenStream", func(c *memoryCall) { c.keep(c.a.OpenStream(c.t.Context(), c.pid("b"), c.str("file"), -1)) }},
	{"fabric.Node.OpenStream to everyone", func(c *memoryCall) { c.keepFailure(c.a.OpenStream(c.ctx, c.pid("*"), "file", -1)) }},
	{"fabric.OutStream.Write", func(c *memoryCall) { c.keep(c.outStream.Write(c.data())) }},
	{"fabric.InStream.Read", func(c *memoryCall) { c.keep(c.readStream(c.data())) }},

	// The rest of package fabric.
	{"fabric.Node.SetMeta", func(c *memoryCall) { c.keep(c.a.SetMeta(c.ctx, map[string]string{c.str("key"): c.str("value")})) }},
	{"fabric.Node.SetMetaKey", func(c *memoryCall) { c.keep(c.a.SetMetaKey(c.ctx, c.str("key"), c.str("value"))) }},
	{"fabric.Node.DeleteMetaKey", func(c *memoryCall) { c.keep(c.a.DeleteMetaKey(c.ctx, c.str("key"))) }},
	{"fabric.Node.RetryDeadLetter", func(c *memoryCall) {
		c.keepFailure(c.a.RetryDeadLetter(c.ctx, &fabric.DeadLetter{Message: c.message(fabric.Message{To: "b"})}))
	}},
	{"fabric.CreateMailboxes", func(c *memoryCall) { c.keep(fabric.CreateMailboxes(c.ctx, c.adminConfig(), c.pid("box"))) }},
	{"fabric.CreateMailboxes that differs only in case", func(c *memoryCall) { c.keepFailure(fabric.CreateMailboxes(c.ctx, c.adminConfig(), c.pid("BOX"))) }},
	{"fabric.RemoveMailboxes", func(c *memoryCall) { c.keep(fabric.RemoveMailboxes(c.ctx, c.adminConfig(), c.pid("box"))) }},
	{"fabric.CheckPID", func(c *memoryCall) { c.keep(fabric.CheckPID(c.pid("b"))) }},
	{"fabric.UserName", func(c *memoryCall) { c.keep(fabric.UserName(c.pid("b"))) }},
	{"fabric.InboxPrefix", func(c *memoryCall) { c.keep(fabric.InboxPrefix(c.str("c"), c.str("prod"), c.pid("b"))) }},
	{"fabric.Role.UnmarshalText", func(c *memoryCall) { c.keepFailure(new(fabric.Role).UnmarshalText(c.data())) }},

	// The packages below fabric.
	{"fabric/middleware.Peer.Send", func(c *memoryCall) { c.keep(c.peer.Send(c.ctx, c.pid("b"), c.data())) }},
	{"fabric/middleware.Peer.Broadcast", func(c *memoryCall) { c.keep(c.peer.Broadcast(c.ctx, c.data())) }},
	{"fabric/middleware.Peer.SendMsg", func(c *memoryCall) { c.keep(c.peer.SendMsg(c.ctx, c.message(fabric.Message{Topic: "hall"}))) }},
	{"fabric/middleware.Peer.Request", func(c *memoryCall) { c.keep(c.peer.Request(c.ctx, c.pid("b"), c.data())) }},
	{"fabric/middleware.Peer.RequestMsg", func(c *memoryCall) { c.keep(c.peer.RequestMsg(c.ctx, c.message(fabric.Message{To: "b"}))) }},
	{"fabric/middleware.Keys.SendMsg", func(c *memoryCall) {
		c.keepFailure(middleware.Keys{Group: c.routed}.SendMsg(c.ctx, c.message(fabric.Message{To: "key"})))
	}},
	{"fabric/middleware.Keys.RequestMsg", func(c *memoryCall) {
		c.keep(middleware.Keys{Group: c.routed}.RequestMsg(c.ctx, c.message(fabric.Message{To: "key"})))
	}},
	{"fabric/middleware.Services.SendMsg", func(c *memoryCall) {
		c.keepFailure(middleware.Services{Node: c.a}.SendMsg(c.ctx, c.message(fabric.Message{To: "shop"})))
	}},
	{"fabric/middleware.Services.RequestMsg", func(c *memoryCall) {
		c.keep(middleware.Services{Node: c.a}.RequestMsg(c.ctx, c.message(fabric.Message{To: "shop"})))
	}},
	{"fabric/typed.Send", func(c *memoryCall) { c.keep(typed.Send(c.ctx, c.a, c.pid("b"), c.order())) }},
	{"fabric/typed.Broadcast", func(c *memoryCall) { c.keep(typed.Broadcast(c.ctx, c.a, c.order())) }},
	{"fabric/typed.Publish", func(c *memoryCall) { c.keep(typed.Publish(c.ctx, c.a, c.str("orders"), c.order())) }},
	{"fabric/typed.SendMsg", func(c *memoryCall) { c.keep(typed.SendMsg(c.ctx, c.a, c.typedMessage())) }},
	{"fabric/typed.Call", func(c *memoryCall) { c.keep(typed.Call[order, order](c.ctx, c.a, c.pid("b"), c.order())) }},
	{"fabric/typed.CallMsg", func(c *memoryCall) { c.keep(typed.CallMsg[order, order](c.ctx, c.a, c.typedMessage())) }},
	{"fabric/typed.Anycast", func(c *memoryCall) { c.keep(typed.Anycast[order, order](c.ctx, c.a, c.str("shop"), c.order())) }},
	{"fabric/typed.Label", func(c *memoryCall) { c.keep(typed.Label(typed.JSON{}, c.str("Order"))) }},
	{"fabric/typed/protobuf.Send", func(c *memoryCall) { c.keep(protobuf.Send(c.ctx, c.a, c.pid("b"), wrapperspb.String(c.str("item")))) }},
	{"fabric/typed/protobuf.Broadcast", func(c *memoryCall) { c.keep(protobuf.Broadcast(c.ctx, c.a, wrapperspb.Bytes(c.data()))) }},
	{"fabric/typed/protobuf.Call", func(c *memoryCall) {
		c.keep(protobuf.Call[*wrapperspb.BytesValue, *wrapperspb.BytesValue](c.ctx, c.a, c.pid("b"), wrapperspb.Bytes(c.data())))
	}},
	{"fabric/classic/cluster.Node.Add", func(c *memoryCall) { c.keep(c.classic.Add(c.str("b"))) }},
	{"fabric/classic/cluster.Node.Send", func(c *memoryCall) { c.keep(c.classic.Send(cluster.Remote(c.str("b")), c.data())) }},
	{"fabric/classic/cluster.Node.Send to nobody", func(c *memoryCall) { c.keepFailure(c.classic.Send(cluster.Remote(c.str("nobody")), c.data())) }},
	{"fabric/classic/cluster.Node.Broadcast", func(c *memoryCall) { c.classic.Broadcast(c.data()) }},
	{"fabric/classic/cluster.Node.CloseRemote", func(c *memoryCall) { c.classic.CloseRemote(cluster.Remote(c.str("b"))) }},
	{"fabric/classic/raft.Pids", func(c *memoryCall) { c.keepFailure(raft.Pids(c.str("missing"))) }},

	// Elections and jobs.
	{"election.Term.Put", func(c *memoryCall) { c.keep(c.term.Put(c.ctx, c.str("key"), c.data())) }},
	{"election.Term.Get", func(c *memoryCall) { c.keep(c.term.Get(c.ctx, c.str("key"))) }},
	{"election.Term.Last", func(c *memoryCall) { c.keep(c.term.Last(c.ctx, lend(&c.loan, "value", &order{}))) }},
	{"election.Term.Transfer", func(c *memoryCall) { c.keepFailure(c.term.Transfer(c.ctx, c.pid("b"))) }},
	{"election.Election.AskTransfer", func(c *memoryCall) { c.keepFailure(c.leader.AskTransfer(c.ctx, c.pid("b"))) }},
	{"election.Election.PauseJob", func(c *memoryCall) { c.keep(c.job.PauseJob(c.ctx, time.Hour, c.str("reason"))) }},
	{"election.Job.State", func(c *memoryCall) { c.keep(new(election.Job).State(c.pid("b"), time.Now())) }},
	{"election.Job.Failures", func(c *memoryCall) { c.keep(new(election.Job).Failures(c.pid("b"), time.Now())) }},
	{"election.FenceStream", func(c *memoryCall) {
		c.keep(election.FenceStream(c.ctx, c.js, c.term, c.str("OUT"), c.str("out.other-fence")))
	}},
	{"election.StreamPublisher.Publish", func(c *memoryCall) { c.keep(c.publisher.Publish(c.ctx, c.str("out.ada"), c.data())) }},
	{"election.StreamPublisher.PublishMsg", func(c *memoryCall) { c.keep(c.publisher.PublishMsg(c.ctx, c.natsMsg("out.ada"))) }},
	{"election/crontab.Parse", func(c *memoryCall) { c.keep(crontab.Parse(c.str("@daily"))) }},
	{"election/crontab.Parse with a zone", func(c *memoryCall) { c.keepFailure(crontab.Parse(c.str("CRON_TZ=Europe/Berlin 0 3 * * *"))) }},
	{"election/fence.Open", func(c *memoryCall) { c.keep(c.openGate(c.str(filepath.Join(c.t.TempDir(), "token")))) }},

	// Groups.
	{"balance.Group.Put", func(c *memoryCall) { c.keep(c.group.Put(c.ctx, 0, c.str("key"), c.data())) }},
	{"balance.Group.Put beside another", putBesideAnother},
	{"balance.Group.PutWithToken", func(c *memoryCall) {
		c.keep(c.group.PutWithToken(c.ctx, 0, must(c.group.Token(0)), c.str("key"), c.data()))
	}},
	{"balance.Group.Get", func(c *memoryCall) { c.keep(c.group.Get(c.ctx, c.str("key"))) }},
	{"balance.Group.Request", func(c *memoryCall) { c.keep(c.routed.Request(c.ctx, c.str("key"), c.data())) }},
	{"balance.Group.RequestMsg", func(c *memoryCall) { c.keep(c.routed.RequestMsg(c.ctx, c.str("key"), c.message(fabric.Message{}))) }},
	{"balance.Task.Put", func(c *memoryCall) { c.keep(c.task.Put(c.ctx, c.str("key"), c.data())) }},
	{"balance.Task.Get", func(c *memoryCall) { c.keep(c.task.Get(c.ctx, c.str("key"))) }},
	{"balance.Task.Has", func(c *memoryCall) { c.keep(c.task.Has(c.str("key"))) }},
	{"balance.Partitions.Of", func(c *memoryCall) { c.keep(c.group.Partitions().Of(c.str("key"))) }},
	{"balance.Partitions.Has", func(c *memoryCall) { c.keep(c.group.Partitions().Has(c.str("key"))) }},
	{"balance.Partitions.Owner", func(c *memoryCall) { c.keep(c.group.Partitions().Owner(c.str("key"))) }},
	{"balance.Partitions.Owners", func(c *memoryCall) { c.keep(c.group.Partitions().Owners(c.str("key"))) }},
	{"balance.Evict", func(c *memoryCall) { c.keepFailure(balance.Evict(c.ctx, c.a, c.str("routed"), c.pid("b"), nil)) }},
	{"balance.Restore", func(c *memoryCall) { c.keep(balance.Restore(c.ctx, c.a, c.str("routed"), c.pid("b"))) }},
	{"balance.CheckDelete", func(c *memoryCall) { c.keepFailure(balance.CheckDelete(c.ctx, c.a, c.str("routed"))) }},
	{"balance.Delete", func(c *memoryCall) { c.keepFailure(balance.Delete(c.ctx, c.a, c.str("routed"))) }},
	{"consume.Message.Publish", func(c *memoryCall) { c.consumed.Publish(c.str("out.ada"), c.data()) }},
	{"consume.Message.PublishMsg", func(c *memoryCall) { c.consumed.PublishMsg(c.natsMsg("out.ada")) }},
	{"consume.ReadGroup", func(c *memoryCall) { c.keep(consume.ReadGroup(c.ctx, c.a, c.str("readers"))) }},
	{"consume.RetryKey", func(c *memoryCall) {
		c.keep(nil, consume.RetryKey(c.ctx, c.a, consume.Config{Group: "readers"}, c.str("nobody")))
	}},
	{"consume.ParseStart", func(c *memoryCall) { c.keep(consume.ParseStart(c.str("2026-12-24T18:00:00+01:00"))) }},

	// Locks and status.
	{"lock.Locker.Acquire", func(c *memoryCall) { c.keep(c.locker.Acquire(c.ctx, c.str("first"))) }},
	{"lock.Locker.Acquire that gives up", func(c *memoryCall) { c.keepFailure(c.locker.Acquire(c.ctx, c.str("taken"))) }},
	{"lock.Locker.TryAcquire", func(c *memoryCall) { c.keep(c.locker.TryAcquire(c.ctx, c.str("second"))) }},
	{"lock.Locker.Do", func(c *memoryCall) {
		c.keep(c.locker.Do(c.ctx, c.str("third"), func(context.Context, *lock.Lock) error { return nil }))
	}},
	{"lock.CheckName", func(c *memoryCall) { c.keep(lock.CheckName(c.str("taken"))) }},
	{"lock.Inspect", func(c *memoryCall) { c.keep(lock.Inspect(c.ctx, c.a, c.str("taken"))) }},
	{"lock.Revoke", func(c *memoryCall) { c.keepFailure(lock.Revoke(c.ctx, c.a, c.str("taken"))) }},
	{"status.ReadLock", func(c *memoryCall) { c.keep(status.ReadLock(c.ctx, c.str("taken"), status.Config{Node: c.a})) }},
	{"status.Fabric.Member", func(c *memoryCall) { c.keep(new(status.Fabric).Member(c.pid("b"))) }},
	{"status.Event.About", func(c *memoryCall) { c.keep(status.Event{}.About(c.str("b"))) }},

	// Last, because in an outage a step or a checkpoint waits until the lease has ended.
	{"election.Step", runStep},
	{"election.Term.Note", func(c *memoryCall) { c.keep(c.term.Note(c.ctx, c.order())) }},
}

// putBesideAnother returns while an earlier Put of the key still runs, if the server is silent.
func putBesideAnother(c *memoryCall) {
	c.background(func(ctx context.Context) { c.group.Put(ctx, 0, "shared", nil) })
	synctest.Wait()
	c.keep(c.group.Put(c.ctx, 0, c.str("shared"), c.data()))
}

func runStep(c *memoryCall) {
	// In an outage, a step tries to store its result for an hour, unless the job's caller gives up.
	giveUp := time.AfterFunc(memoryLease, c.stopJob)
	defer giveUp.Stop()

	name := c.str(nuid.Next()) // the row runs twice, and a name may be used only once
	c.keep(election.Step(c.ctx, c.term, name, func(context.Context) (int, error) { return 1, nil }))
}

func sendMsg(m fabric.Message) func(*memoryCall) {
	return func(c *memoryCall) { c.keep(c.a.SendMsg(c.ctx, c.message(m))) }
}
