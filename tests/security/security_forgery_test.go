package security

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

// bucketRecords reads every record of the bucket with sufficient permissions, and returns them by key.
func bucketRecords(r *nodetest.SecuredFabric) map[string]string {
	r.T.Helper()
	a := newAttacker(r, "root")
	var info jetstream.StreamInfo
	a.requestJetStream("API.STREAM.INFO.BUCKET", `{"subjects_filter":">"}`, &info)
	all := map[string]string{}
	for subject := range info.State.Subjects {
		var got struct{ Message struct{ Data []byte } }
		a.requestJetStream("API.STREAM.MSG.GET.BUCKET", fmt.Sprintf(`{"last_by_subj":%q}`, subject), &got)
		all[strings.TrimPrefix(subject, "$KV.fab_t_production.")] = string(got.Message.Data)
	}
	return all
}

// requestJetStream sends a request to the JetStream API.
func (a *attacker) requestJetStream(subject, data string, answer any) {
	a.r.T.Helper()
	nodetest.RequestJSON(a.r.T, a.ctl, &nats.Msg{Subject: abbreviations.Replace(subject), Data: []byte(data)}, answer)
}

// stableRecords returns the records that must not change in an idle fabric. It leaves out sessions, which
// are renewed, and the attacker's own records.
func stableRecords(all map[string]string) map[string]string {
	maps.DeleteFunc(all, func(key, _ string) bool {
		return strings.HasPrefix(key, "s.") || strings.HasSuffix(key, ".mallory")
	})
	return all
}

// checkRecordsUnchanged checks that the stable records are the same as before.
func checkRecordsUnchanged(r *nodetest.SecuredFabric, before map[string]string) {
	r.T.Helper()
	if after := stableRecords(bucketRecords(r)); !maps.Equal(after, before) {
		r.T.Errorf("the records are\n%v, were\n%v", after, before)
	}
}

// A victim counts what is delivered to a node.
type victim struct {
	*fabric.Node
	got chan *fabric.Message
}

func newVictim(t *testing.T, n *fabric.Node) *victim {
	v := &victim{n, make(chan *fabric.Message, 1024)}
	go func() {
		for m, err := range n.Messages(t.Context()) {
			if err != nil {
				return
			}
			v.got <- m
		}
	}()
	return v
}

// sendMarker sends the victim a permitted message, and returns the messages that were delivered before it.
func (a *attacker) sendMarker(v *victim) (before []*fabric.Message) {
	a.r.T.Helper()
	a.sendAsNode(v.PID(), "honest")
	for {
		m := natstest.Await(a.r.T, fmt.Sprintf("the message of %s at %s", a.pid, v.PID()), v.got)
		if m.From == a.pid && string(m.Data) == "honest" {
			return before
		}
		before = append(before, m)
	}
}

// sendAsNode sends a message in the format of a node.
func (a *attacker) sendAsNode(to fabric.PID, text string) {
	m := nats.NewMsg(fmt.Sprintf("fab.t.production.u.%s.%s", to, a.pid))
	m.Reply = fmt.Sprintf("fab._.000000.%s.s.1", to)
	m.Data = []byte(text)
	if !a.mayPublish(a.msg, m) {
		a.r.T.Errorf("%s may not send to %s", a.pid, to)
	}
}

// allowedRequests are the JetStream requests that the attacker may make. JetStream publishes each reply on
// the reply subject without checking permissions.
var allowedRequests = map[string]string{
	"API.INFO": "", "API.STREAM.INFO.BUCKET": `{"subjects_filter":">"}`,
	"API.STREAM.MSG.GET.BUCKET": `{"last_by_subj":"$KV.fab_t_production.s.mallory"}`, "KV.s.mallory": "payload of mallory's choice",
	"KV.c.p.mallory": "{}", "KV.g.crawl.mallory": `{"key":"g.crawl.m1"}`, "P.d.m1.mallory": "x",
}

// harmfulReplySubjects are the subjects on which a JetStream reply would do harm if a node trusted it.
var harmfulReplySubjects = []string{
	"P.u.m1.m1", "P.u.m1.c1", "P.u.c1.m1", "P.u.m1.ext", "P.b.c1", "P.b.m1", "P.g.news.c1", "P.q.work.c1", "P.s.m1.c1.1",
	"P.y.view-members.c1", "P.y.open.c1", "P.r.m1.c1.a000000.1-0000000000", "P.r.c1.m1.n000000.1", "P.r.m1.m1.d000000.1-0000000000",
	"P.kv.c.p.m1", "P.kv.s.m1", "P.kv.v.members", "P.kv.c.r.members", "P.kv.b", "P.i.m1.guess.1", "P.i.c1.guess.1",
}

// TestRedirectedJetStreamReplies makes JetStream publish its replies on the fabric's subjects, which it allows within an
// account. No node may mistake such a reply for a message, a view, a reply or a change notification.
func TestRedirectedJetStreamReplies(t *testing.T) {
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1, m1 := newVictim(t, r.Join("c1")), newVictim(t, r.Join("m1"))
		nodetest.AwaitView(t, m1.Node, nodetest.HasMembers(2))
		before, epoch := stableRecords(bucketRecords(r)), m1.View().Epoch
		mallory := newAttacker(r, "mallory")
		tried := 0
		for question, data := range allowedRequests {
			for _, aim := range harmfulReplySubjects {
				m := nats.NewMsg(abbreviations.Replace(question))
				m.Reply, m.Data = abbreviations.Replace(aim), []byte(data)
				mallory.ctl.PublishMsg(m) // a mailbox stream is not there: nobody answers that one
				tried++
			}
		}
		natstest.Flush(t, mallory.ctl)
		invalid := func() uint64 { return c1.Stats().Invalid + m1.Stats().Invalid }
		awaitStable(t, func() any { return invalid() })
		for _, v := range []*victim{c1, m1} {
			for _, m := range mallory.sendMarker(v) {
				t.Errorf("%s received from %s, to whom nobody spoke: %.80q", v.PID(), m.From, m.Data)
			}
			if v.Incarnation() == 0 || v.Context().Err() != nil {
				t.Errorf("%s has lost its lease", v.PID())
			}
		}
		if v := m1.View(); v.Epoch != epoch || len(v.Members) != 2 {
			t.Errorf("the view is %v, was that of epoch %d", v, epoch)
		}
		checkRecordsUnchanged(r, before)
		if shared := r.Layout == permission.Shared; (invalid() > 0) != shared {
			t.Errorf("%d invalid messages reached the nodes", invalid())
		}
		t.Logf("%d answers were aimed; %d reached a node and were dropped", tried, invalid())
	})
}

// awaitStable waits until the observed value has not changed for a while, because JetStream's replies
// arrive in any order.
func awaitStable(t *testing.T, observe func() any) {
	t.Helper()
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	for last, same := observe(), 0; same < 5; same++ {
		if pause.For(ctx, 50*time.Millisecond) != nil {
			t.Fatalf("it goes on: %v", last)
		}
		if now := observe(); now != last {
			last, same = now, 0
		}
	}
}

// TestReplySubjectCannotRedirectNode checks that an attacker cannot use a reply subject to make a node publish anywhere but at
// the attacker's own address.
func TestReplySubjectCannotRedirectNode(t *testing.T) {
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1, m1 := newVictim(t, r.Join("c1")), r.Join("m1")
		go m1.Handle(t.Context(), 2, func(_ context.Context, _ *fabric.Message) ([]byte, error) { return []byte("answer"), nil })
		nodetest.AwaitView(t, m1, nodetest.HasMembers(2))
		before := stableRecords(bucketRecords(r))
		mallory := newAttacker(r, "mallory")
		replies := []string{
			"API.STREAM.DELETE.BUCKET", "API.STREAM.PURGE.BUCKET", "KV.c.e.billing", "KV.c.p.c1", "KV.s.m1", "P.u.c1.m1", "P.b.m1",
			"P.r.c1.m1.q000000.1-0000000000", "P.r.m1.m1.q000000.1-0000000000", "P.r.mallory.c1.q000000.1-0000000000",
			"P.r.mallory.m1.a000000.1-0000000000", "P.r.mallory.m1.2q000000.1-0000000000", "P.r.mallory.m1.q000000.01-0000000000",
			"P.r.mallory.m1.q00000*.1-0000000000", "P.r.mallory.m1.>", "P.r.mallory.*.q000000.1-0000000000", "_INBOX.x", "P.kv.v.members", "x",
		}
		refused := 0
		for _, reply := range replies {
			m := nats.NewMsg("fab.t.production.u.m1.mallory")
			m.Reply = abbreviations.Replace(reply)
			api := strings.HasPrefix(m.Reply, "$JS.") // the server refuses that itself
			if mallory.mayPublish(mallory.msg, m) == api {
				t.Errorf("reply %s: the server refuses it, or not, and nothing is shown", reply)
			}
			if api {
				refused++
			}
		}
		// As a control, a request with the attacker's own address gets a reply.
		answers := natstest.Must(mallory.msg.SubscribeSync("fab.t.production.r.mallory.>"))(t)
		m := nats.NewMsg("fab.t.production.u.m1.mallory")
		m.Reply = "fab.t.production.r.mallory.m1.q000000.7-0000000000"
		mallory.mayPublish(mallory.msg, m)
		got, err := answers.NextMsg(nodetest.WaitTimeout)
		for err == nil && strings.Contains(got.Subject, "fabNotUnderstood") { // to one of the requests above
			got, err = answers.NextMsg(nodetest.WaitTimeout)
		}
		if err != nil || string(got.Data) != "answer" || got.Subject != "fab.t.production.r.mallory.m1.a000000.7-0000000000" {
			t.Errorf("the honest request is answered with %v, %v", got, err)
		}
		if got, want := m1.Stats().Invalid, uint64(len(replies)-refused); got != want {
			t.Errorf("%d requests were dropped, want %d", got, want)
		}
		for _, m := range mallory.sendMarker(c1) {
			t.Errorf("c1 received from %s: %q", m.From, m.Data)
		}
		checkRecordsUnchanged(r, before)
	})
}

// jetStreamHeaderCases are headers that JetStream interprets, set on a record that the attacker may write.
// accepted says whether the record is stored.
var jetStreamHeaderCases = []struct {
	name     string
	header   nats.Header
	accepted bool
}{
	{"rollup of everything", nats.Header{"Nats-Rollup": {"all"}}, false},
	{"rollup of the key", nats.Header{"Nats-Rollup": {"sub"}}, false},
	{"purge", nats.Header{"KV-Operation": {"PURGE"}, "Nats-Rollup": {"sub"}}, false},
	{"a revision from the future", nats.Header{"Nats-Sequence": {"18446744073709551615"}, "Nats-Subject": {"$KV.fab_t_production.c.p.m1"}}, true},
	{"a marker", nats.Header{"Nats-Marker-Reason": {"MaxAge"}}, true},
	{"a deletion", nats.Header{"KV-Operation": {"DEL"}}, true},
	{"a used id", nats.Header{"Nats-Msg-Id": {"1"}}, true},
	{"another stream's", nats.Header{"Nats-Stream": {"KV_other"}}, true},
	{"an expectation of another stream", nats.Header{"Nats-Expected-Stream": {"KV_other"}}, false},
	{"a guard of a wildcard", nats.Header{"Nats-Expected-Last-Subject-Sequence": {"0"}, "Nats-Expected-Last-Subject-Sequence-Subject": {"$KV.fab_t_production.>"}}, false},
	{"a schedule", nats.Header{"Nats-Schedule": {"@at 2026-01-01T00:00:00Z"}, "Nats-Schedule-Target": {"$KV.fab_t_production.c.p.m1"}}, false},
	{"a batch", nats.Header{"Nats-Batch-Id": {"x"}, "Nats-Batch-Sequence": {"1"}, "Nats-Batch-Commit": {"1"}}, false},
	{"a counter", nats.Header{"Nats-Incr": {"1"}}, false},
	{"a status", nats.Header{"Status": {"503"}}, true},
	{"a malformed TTL", nats.Header{"Nats-TTL": {"-5s"}}, false},
	{"who asked", nats.Header{"Nats-Request-Info": {`{"acc":"FABRIC","user":"root"}`}}, true},
}

// TestHeaders checks that no header on the attacker's own record affects another record.
func TestHeaders(t *testing.T) {
	natstest.Gate(t)
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1, m1 := r.Join("c1"), r.Join("m1")
		nodetest.AwaitView(t, m1, nodetest.HasMembers(2))
		before, epoch, inc := stableRecords(bucketRecords(r)), m1.View().Epoch, m1.Incarnation()
		mallory := newAttacker(r, "mallory")
		for _, trick := range jetStreamHeaderCases {
			var ack struct{ Error *struct{ Description string } }
			nodetest.RequestJSON(t, mallory.ctl, &nats.Msg{Subject: "$KV.fab_t_production.s.mallory", Header: trick.header, Data: []byte("payload")}, &ack)
			if (ack.Error == nil) != trick.accepted {
				t.Errorf("%s: answered with %+v; accepted should be %v", trick.name, ack.Error, trick.accepted)
			}
		}
		m := nats.NewMsg("fab.t.production.u.m1.mallory")
		m.Header = nats.Header{"Nats-Trace-Dest": {"fab.t.production.u.c1.m1"}, "Nats-Trace-Only": {"true"}}
		mallory.mayPublish(mallory.msg, m)
		// A renewal of everybody later, nothing has happened.
		time.Sleep(c1.Lease() / 2)
		checkRecordsUnchanged(r, before)
		if v := m1.View(); v.Epoch != epoch || m1.Incarnation() != inc {
			t.Errorf("the view is %v, was that of epoch %d", v, epoch)
		}
	})
}

// overwrittenKeys are the records at which TestRedirectedReplyStoredAsRecord directs JetStream's replies.
var overwrittenKeys = []string{"c.e.billing", "c.p.x", "g.crawl.m1", "v.other"}

// TestRedirectedReplyStoredAsRecord directs a JetStream reply at a key. In the account that has the bucket, the reply is stored
// as that record. Nodes must not trust or overwrite the record, and must report it. With an account for
// each process, the reply is not stored.
func TestRedirectedReplyStoredAsRecord(t *testing.T) {
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1 := r.Join("c1")
		mallory := newAttacker(r, "mallory")
		// As a control, the attacker can write its own key in the same way.
		for _, key := range append(slices.Clone(overwrittenKeys), "s.mallory") {
			m := nats.NewMsg("$JS.API.STREAM.INFO.KV_fab_t_production")
			m.Reply = "$KV.fab_t_production." + key
			natstest.Check(t, mallory.ctl.PublishMsg(m))
		}
		natstest.Flush(t, mallory.ctl)
		awaitStable(t, func() any { return fmt.Sprint(len(bucketRecords(r))) })
		all := bucketRecords(r)
		if all["s.mallory"] == "" {
			t.Error("mallory may not write its own key")
		}
		for _, key := range overwrittenKeys {
			if got := all[key]; (got != "") != (r.Layout != permission.Isolated) {
				t.Errorf("%s holds %q", key, got)
			}
		}
		term, err := nodetest.BillingElection(c1).Campaign(natstest.Within(t, nodetest.WaitTimeout))
		if r.Layout == permission.Isolated {
			natstest.Check(t, err)
			return
		}
		if err == nil {
			t.Fatalf("term %d was granted on a record that is nobody's", term.Number())
		}
		if got := bucketRecords(r)["c.e.billing"]; got != all["c.e.billing"] {
			t.Errorf("the record was overwritten: %q", got)
		}
		if !strings.Contains(err.Error(), "c.e.billing") {
			t.Errorf("Campaign = %v, which does not name the key", err)
		}
	})
}

// TestMemberRecordForAnother writes a member record that names another process under the attacker's own
// key. That record must assign indices to nobody. A record that names the attacker itself is valid.
func TestMemberRecordForAnother(t *testing.T) {
	natstest.Slow(t)
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		r.CreateBucket()
		c1, m1, evil := r.Join("c1"), r.Join("m1"), r.Join("mallory")
		nodetest.AwaitView(t, c1, nodetest.HasMembers(3))
		ctx := natstest.Within(t, nodetest.WaitTimeout)
		g := natstest.Must(balance.Join(ctx, c1, balance.Config{Group: "crawl", Mode: balance.Overlap, Workers: 2}))(t)
		mallory := newAttacker(r, "mallory")
		writeMemberRecord := func(pid fabric.PID, inc uint64, workers int) {
			m := nats.NewMsg("$KV.fab_t_production.g.crawl.mallory")
			m.Header.Set("Fab-Guard", "0") // without a guard, the record would be foreign anyway
			m.Data = fmt.Appendf(nil, `{"key":"g.crawl.mallory","pid":%q,"inc":%d,"workers":%d}`, pid, inc, workers)
			if !mallory.mayPublish(mallory.ctl, m) {
				t.Fatal("a member is not allowed to write its own member record")
			}
		}
		writeMemberRecord("m1", m1.Incarnation(), 5)
		writeMemberRecord("c1", c1.Incarnation(), 5)
		time.Sleep(2 * time.Second) // a view would have come long since
		if s := g.Share(); s.Total != 2 || s.Workers != 2 {
			t.Errorf("the share is %v", s)
		}
		writeMemberRecord("mallory", evil.Incarnation(), 5)
		natstest.Eventually(t, "the indices that the attacker requested for itself", func() bool { return g.Share().Total == 7 })
	})
}
