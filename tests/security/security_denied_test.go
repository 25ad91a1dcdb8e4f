package security

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// abbreviations expands the short forms in denialCases.
var abbreviations = strings.NewReplacer(
	"$KV.", "$KV.", "$JS.hub.API.", "$JS.hub.API.", // as they are
	"P.", "fab.t.production.", "KV.", "$KV.fab_t_production.", "API.", "$JS.API.",
	"BUCKET", "KV_fab_t_production", "MAIL", "fab_t_production_mail",
)

// The operations, each on one of a node's two connections.
const (
	msgPublishOp      = "" // publish, on the one that carries messages
	bucketPublishOp   = "bucket: "
	msgSubscribeOp    = "listen: "
	bucketSubscribeOp = "listen to the bucket: "
)

// A denialCase lists subjects that a process must be denied, and a similar subject that it is allowed as a
// control.
type denialCase struct {
	pid         fabric.PID
	op          string
	allowed     string
	denied      []string
	explanation string
}

// denialCases abbreviates subjects with prefixes such as P., KV. and API.
var denialCases = []denialCase{
	{"mallory", msgPublishOp, "P.u.m1.mallory", []string{"P.u.m1.c1", "P.u.m1.m1", "P.u.m1.ext", "P.u.m1.*", "P.u.m1.mallory.x"}, "speaks as another to one"},
	{"mallory", msgPublishOp, "P.b.mallory", []string{"P.b.c1", "P.b.m1", "P.b.ext"}, "speaks as another to all"},
	{"mallory", msgPublishOp, "P.g.news.mallory", []string{"P.g.news.c1", "P.g.news.m1"}, "speaks as another on a topic"},
	{"mallory", msgPublishOp, "P.q.work.mallory", []string{"P.q.work.c1"}, "asks a service as another"},
	{"mallory", msgPublishOp, "P.s.m1.mallory.1", []string{"P.s.m1.c1.1", "P.s.c1.m1.1"}, "adds chunks to another's stream"},
	{"mallory", msgPublishOp, "P.r.m1.mallory.a000000.1-0000000000", []string{"P.r.m1.c1.a000000.1-0000000000", "P.r.m1._.q000000.1-0000000000"}, "answers as another"},
	{"mallory", msgPublishOp, "fab._.000000.t.production.mallory.f.1-0000000000", []string{
		"fab._.000000.m1.s.1", "fab._.000000.mallory.s.1", "fab._.000000.t.production.m1.f.1-0000000000", "fab._.000000.t.dev.mallory.f.1-0000000000",
	}, "makes up the server's word that nobody takes a message"},
	{"mallory", msgPublishOp, "P.y.open.mallory", []string{"P.y.open.c1", "P.y.view-members.mallory", "P.y.view-members.c1", "P.y.view-g-crawl.mallory"}, "announces views"},
	{"mallory", msgPublishOp, "P.u.m1.mallory", []string{"P.kv.c.p.m1", "P.kv.v.members", "P.i.m1.x.y", "P.i.mallory.x", "_INBOX.x.y", "_R_.x"}, "forges the feed, or answers of the server"},
	{"mallory", msgPublishOp, "P.u.m1.mallory", []string{"fab.other.production.u.m1.mallory", "fab.t.dev.u.m1.mallory", "x", "$SYS.REQ.SERVER.PING", "$SYS.REQ.ACCOUNT.PING.CONNZ", "$SYS.ACCOUNT.FABRIC.DISCONNECT"}, "leaves its fabric"},
	{"mallory", bucketPublishOp, "P.d.m1.mallory", []string{"P.d.m1.c1", "P.d.mallory.m1"}, "writes letters as another"},
	{"mallory", bucketPublishOp, "KV.c.p.mallory", []string{"KV.c.p.m1", "KV.c.p.c1", "KV.c.p.o1", "KV.c.p.x"}, "takes or ends another's PID"},
	{"mallory", bucketPublishOp, "KV.s.mallory", []string{"KV.s.m1", "KV.s.c1", "KV.s"}, "renews another's session"},
	{"mallory", bucketPublishOp, "KV.p.mallory.x.1.v.members", []string{"KV.p.m1.x.1.v.members", "KV.p.c1.0", "KV.p"}, "writes or removes the pages of another's records"},
	{"mallory", bucketPublishOp, "KV.g.crawl.mallory", []string{"KV.g.crawl.m1", "KV.g.crawl", "KV.g.crawl.x.mallory"}, "wants for another"},
	{"mallory", bucketPublishOp, "KV.s.mallory", []string{"KV.c.e.billing", "KV.c.r.members", "KV.c.r.g.crawl", "KV.v.members", "KV.v.g.crawl", "KV.b", "KV.x", "$KV.other.s.mallory"}, "leads, coordinates, or opens the bucket"},
	{"mallory", bucketPublishOp, "API.STREAM.INFO.BUCKET", []string{
		"API.STREAM.CREATE.BUCKET", "API.STREAM.UPDATE.BUCKET", "API.STREAM.DELETE.BUCKET", "API.STREAM.PURGE.BUCKET",
		"API.STREAM.MSG.DELETE.BUCKET", "API.STREAM.SNAPSHOT.BUCKET", "API.STREAM.RESTORE.BUCKET",
		"API.STREAM.PEER.REMOVE.BUCKET", "API.STREAM.LEADER.STEPDOWN.BUCKET", "API.STREAM.CREATE.evil",
	}, "changes, copies or removes the bucket"},
	{"mallory", bucketPublishOp, "API.STREAM.MSG.GET.BUCKET", []string{
		"API.DIRECT.GET.BUCKET", "API.DIRECT.GET.BUCKET.KV.c.p.m1", "API.STREAM.MSG.GET.KV_other", "API.STREAM.INFO.KV_other",
		"API.STREAM.LIST", "API.STREAM.NAMES", "API.CONSUMER.LIST.BUCKET", "API.CONSUMER.NAMES.BUCKET",
	}, "reads past the bucket"},
	{"mallory", bucketPublishOp, "API.CONSUMER.MSG.NEXT.MAIL.mb-mallory", []string{
		"API.CONSUMER.MSG.NEXT.MAIL.mb-m1", "API.CONSUMER.INFO.MAIL.mb-m1", "API.CONSUMER.DELETE.MAIL.mb-m1", "API.CONSUMER.CREATE.MAIL.mb-m1",
		"API.CONSUMER.CREATE.MAIL.mb-m1.P.d.m1.*", "API.CONSUMER.CREATE.MAIL.mb-mallory", "API.CONSUMER.CREATE.MAIL.mb-mallory.P.d.mallory.*",
		"API.CONSUMER.DURABLE.CREATE.MAIL.mb-mallory", "API.CONSUMER.PAUSE.MAIL.mb-m1", "API.STREAM.MSG.GET.MAIL", "API.STREAM.PURGE.MAIL",
		"API.CONSUMER.CREATE.BUCKET", "API.CONSUMER.CREATE.BUCKET.mallory", "API.CONSUMER.CREATE.BUCKET.mallory.KV.>", "API.CONSUMER.DELETE.BUCKET.m1",
	}, "makes, takes or empties consumers"},
	{"mallory", bucketPublishOp, "$JS.ACK.MAIL.mb-mallory.1.1.1.1.0", []string{"$JS.ACK.MAIL.mb-m1.1.1.1.1.0", "$JS.ACK.BUCKET.x.1.1.1.1.0", "$JS.FC.BUCKET.x.y"}, "acknowledges another's mail"},
	{"mallory", bucketPublishOp, "API.INFO", []string{
		"$JS.hub.API.INFO", "$JS.hub.API.STREAM.DELETE.BUCKET", "$JS.hub.API.KV.c.p.m1", "API.KV.c.p.m1",
		"API.ACCOUNT.PURGE.FABRIC", "API.META.LEADER.STEPDOWN", "API.SERVER.REMOVE", "$SYS.REQ.SERVER.PING",
	}, "goes through a domain, or administers"},
	{"mallory", msgSubscribeOp, "P.u.mallory.*", []string{"P.u.m1.*", "P.u.*.*", "P.u.>", "P.>", "fab.>", ">", "*.>", "fab.t.*.u.m1.*"}, "reads what is for another"},
	{"mallory", msgSubscribeOp, "P.r.mallory.>", []string{"P.r.m1.>", "P.r.*.>", "P.r.>"}, "reads answers to another"},
	{"mallory", msgSubscribeOp, "P.s.mallory.*.*", []string{"P.s.m1.*.*", "P.s.>"}, "reads chunks for another"},
	{"mallory", msgSubscribeOp, "P.i.mallory.x.*", []string{"P.i.m1.>", "P.i.*.>", "P.i.>", "_INBOX.>", "_R_.>", "$SYS.>", "$SYS.REQ.>"}, "reads what the server answers to another"},
	{"mallory", msgSubscribeOp, "P.q.work.* fab.t.production", []string{
		"P.q.work.*", "P.q.*.*", "P.q.>", "P.q.work.m1", "P.q.work.* workers", "P.q.work.* fab.t", "P.q.*.* fab.t.production.x", "P.q.> fab.t.production", "P.q.work.* *", "P.q.work.* >",
	}, "has copies of requests to a service"},
	{"mallory", msgSubscribeOp, "P.r.mallory.>", []string{"$SRV.PING", "$SRV.INFO.fab-t", "$SRV.STATS.fab-t.production_mallory", "$SRV.>"}, "answers as a micro service without that scope"},
	{"mallory", bucketSubscribeOp, "P.kv.>", []string{"$KV.>", "KV.>", "KV.s.mallory", "$JS.API.>", "$JS.ACK.>", "$JS.EVENT.>", "$JSC.>", "P.d.m1.*", "P.d.mallory.*", "P.u.m1.*", ">"}, "listens to the bucket's own subjects"},
	{"o1", msgPublishOp, "P.u.m1.o1", []string{"P.u.m1.m1", "P.b.m1", "P.y.open.o1", "P.y.view-members.o1"}, "an observer speaks as a member"},
	{"o1", bucketPublishOp, "API.STREAM.MSG.GET.BUCKET", []string{"KV.c.p.o1", "KV.s.o1", "KV.g.crawl.o1", "KV.c.e.billing", "KV.p.o1.0", "API.STREAM.CREATE.BUCKET", "API.CONSUMER.MSG.NEXT.MAIL.mb-o1"}, "an observer writes"},
	{"o1", msgSubscribeOp, "P.r.o1.>", []string{"P.u.o1.*", "P.b.*", "P.g.news.*", "P.q.work.*", "P.s.o1.*.*"}, "an observer receives"},
	{"c1", msgPublishOp, "P.y.view-members.c1", []string{"P.u.m1.c2", "P.b.m1", "P.r.m1.c2.a000000.1-0000000000", "P.y.view-members.c2"}, "a candidate speaks as another"},
	{"c1", bucketPublishOp, "KV.c.e.billing", []string{"KV.s.m1", "KV.s.c2", "KV.x", "API.STREAM.CREATE.BUCKET", "API.STREAM.UPDATE.BUCKET", "API.STREAM.DELETE.BUCKET", "API.STREAM.PURGE.BUCKET"}, "a candidate renews for another, or changes the bucket"},
	{"root", bucketPublishOp, "API.STREAM.UPDATE.BUCKET", []string{"API.STREAM.DELETE.BUCKET", "API.STREAM.PURGE.BUCKET", "API.STREAM.CREATE.evil", "API.STREAM.MSG.DELETE.BUCKET", "$KV.other.x"}, "an admin removes the bucket"},
	{"root", msgPublishOp, "P.u.m1.root", []string{"P.u.m1.c1", "P.b.c1"}, "an admin speaks as another"},
}

// TestRolesAreDeniedWhatTheyDoNotNeed checks in each layout that a process is denied what its role does not need, and is allowed
// the control subject.
func TestRolesAreDeniedWhatTheyDoNotNeed(t *testing.T) {
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		count := 0
		for _, p := range denialCases {
			a := newAttacker(r, p.pid)
			for i, subject := range append([]string{p.allowed}, p.denied...) {
				full := abbreviations.Replace(subject)
				var allowed bool
				switch p.op {
				case msgPublishOp:
					allowed = a.mayPublish(a.msg, nats.NewMsg(full))
				case bucketPublishOp:
					allowed = a.mayPublish(a.ctl, nats.NewMsg(full))
				case msgSubscribeOp:
					allowed = a.maySubscribe(a.msg, full)
				case bucketSubscribeOp:
					allowed = a.maySubscribe(a.ctl, full)
				}
				if want := i == 0; want != allowed {
					t.Errorf("%s: %s%s by %s: allowed is %v, want %v", p.explanation, p.op, subject, p.pid, allowed, want)
				}
			}
			count += len(p.denied)
		}
		t.Logf("%d attempts were refused, %d controls were allowed", count, len(denialCases))
	})
}

// TestQueueSubscriptionNeedsPermission: a queue subscription needs what a plain one does.
func TestQueueSubscriptionNeedsPermission(t *testing.T) {
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		a := newAttacker(r, "mallory")
		if !a.maySubscribe(a.msg, "fab.t.production.q.work.* fab.t.production") {
			t.Error("a member cannot take part in a service")
		}
		for _, subject := range []string{"fab.t.production.u.m1.*", "fab.t.production.>", ">"} {
			for _, queue := range []string{"workers", "fab.t.production"} {
				if a.maySubscribe(a.msg, subject+" "+queue) {
					t.Errorf("a queue subscription to %s in %s is allowed", subject, queue)
				}
			}
		}
	})
}

// TestServicesAreNotTapped checks that a process which may serve a service gets only its share of the
// requests. No subscription that the server allows gives it a copy of a request that another process
// serves.
func TestServicesAreNotTapped(t *testing.T) {
	natstest.Slow(t)
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1, m1 := r.Join("c1"), r.Join("m1")
		ctx := natstest.Within(t, nodetest.WaitTimeout)
		var served atomic.Int64
		serving, stop := context.WithCancel(ctx)
		ended := natstest.Go(func() error {
			return m1.Serve(serving, "work", 4, func(context.Context, *fabric.Message) ([]byte, error) {
				served.Add(1)
				return nil, nil
			})
		})
		anycast(t, c1)
		mallory := newAttacker(r, "mallory")
		var tapped atomic.Int64
		for _, subject := range []string{"q.work.*", "q.*.*", "q.work.c1"} {
			for _, queue := range []string{"", "workers", "fab.t.production"} {
				mallory.refused(mallory.msg, func() error {
					_, err := mallory.msg.QueueSubscribe("fab.t.production."+subject, queue, func(*nats.Msg) { tapped.Add(1) })
					return err
				})
			}
		}
		served.Store(0)
		const requests = 200
		_ = nodetest.RunConcurrently(requests, func(int) error { // mallory answers nothing, so some fail
			_, err := c1.Anycast(natstest.Within(t, time.Second), "work", nil)
			return err
		})
		stop()
		<-ended
		natstest.Flush(t, mallory.msg)
		awaitStable(t, func() any { return tapped.Load() })
		if served.Load()+tapped.Load() != requests {
			t.Errorf("%d requests were served and %d were seen by mallory, of %d", served.Load(), tapped.Load(), requests)
		}
		if tapped.Load() == 0 || served.Load() == 0 {
			t.Errorf("%d served, %d seen by mallory: nothing is shown", served.Load(), tapped.Load())
		}
	})
}
