package security

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
	"github.com/natsfabric/natsfabric/values"
)

// forEachValuesLayout runs f with a fabric in which m1 and m2 may write the set flags, and mallory
// the set other.
func forEachValuesLayout(t *testing.T, f func(t *testing.T, r *nodetest.SecuredFabric)) {
	t.Parallel()
	scopes := map[fabric.PID]fabric.Scope{"m1": {Values: []string{"flags"}}, "m2": {Values: []string{"*"}}, "mallory": {Values: []string{"other"}}}
	for _, layout := range permission.Layouts {
		t.Run(string(layout), func(t *testing.T) {
			t.Parallel()
			r := &nodetest.SecuredFabric{T: t, Layout: layout, Base: fabric.Config{Cluster: "t"}, Roles: defaultRoles, Password: "secret"}
			r.Server = natstest.Start(t, nodetest.WithServerConfig(t, r.Accounts(scopes)))
			r.CreateBucket()
			f(t, r)
		})
	}
}

// flagsOf joins as a guest, so that no coordinator is needed, or as a passive node.
func flagsOf(r *nodetest.SecuredFabric, pid fabric.PID) *values.Set {
	node := r.Join(pid, func(c *fabric.Config) { c.Guest = c.Role != fabric.RoleObserver })
	return must(values.New(node, values.Config{Name: "flags"}))
}

func TestEveryRoleReadsValuesAndOnlyWritersWrite(t *testing.T) {
	natstest.Gate(t)
	forEachValuesLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		ctx, long := natstest.Within(t, nodetest.WaitTimeout), strings.Repeat("v", 10_000)
		sets := map[fabric.PID]*values.Set{}
		for pid := range defaultRoles {
			sets[pid] = flagsOf(r, pid)
		}

		// Each writer deletes the pages of the one before.
		for _, pid := range []fabric.PID{"root", "m2", "m1"} {
			natstest.Must(sets[pid].Put(ctx, "k", []byte(long)))(t)
		}
		for pid, set := range sets {
			e, getErr := set.Get(ctx, "k")
			entries, listErr := set.List(ctx, "")
			view, cachedErr := set.Cached(ctx)
			if err := errors.Join(getErr, listErr, cachedErr); err != nil || string(e.Value) != long || len(entries) != 1 || len(view.Entries()) != 1 {
				t.Errorf("%s reads %d bytes, %d and %d keys, %v; want the one value", pid, len(e.Value), len(entries), len(view.Entries()), err)
			}
		}
		nodetest.CheckNoViolations(t, r.Server)

		for _, pid := range []fabric.PID{"c1", "mallory"} {
			_, putErr := sets[pid].Put(ctx, "k", []byte(long))
			_, getErr := sets[pid].Fenced(1).Get(ctx, "k")
			for _, err := range []error{putErr, getErr, sets[pid].Delete(ctx, "k")} {
				if e, ok := errors.AsType[*fabric.PermissionError](err); !ok || e.Subject != "$KV.fab_t_production.u.flags.k" {
					t.Errorf("%s: got %v, want a PermissionError that names the key", pid, err)
				}
			}
			for key := range bucketRecords(r) {
				if strings.HasPrefix(key, "p."+string(pid)+".") && strings.HasSuffix(key, ".k") {
					t.Errorf("the denied write of %s has left the page %s", pid, key)
				}
			}
		}
	})
}

func TestDeniedReadsOfValuesFail(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfg := fabric.Config{Cluster: "t", PID: "o1"}
	users := func(o *server.Options, deny ...string) {
		observer := userOf(cfg, fabric.Scope{Role: fabric.RoleObserver})
		observer.Permissions.Publish.Deny = deny
		o.Users = []*server.User{{Username: "root", Password: "p"}, observer}
	}
	s := natstest.Start(t, func(o *server.Options) { users(o) })
	as := func(user string, role fabric.Role) *values.Set {
		node := nodetest.Join(t, s.URL(), fabric.PID(user), func(c *fabric.Config) {
			c.Role, c.NATS = role, []nats.Option{nats.UserInfo(user, "p")}
		})
		return must(values.New(node, values.Config{Name: "flags"}))
	}
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	natstest.Must(as("root", fabric.RoleAdmin).Put(ctx, "k", nil))(t)
	set := as("o1", fabric.RoleObserver)

	const subject = "$JS.API.STREAM.MSG.GET." + nodetest.Bucket
	s.Reload(func(o *server.Options) { users(o, subject) })
	_, getErr := set.Get(ctx, "k")
	_, cachedErr := set.Cached(ctx)
	for _, err := range []error{getErr, cachedErr, nodetest.FirstError(set.Watch(ctx, ""))} {
		if e, ok := errors.AsType[*fabric.PermissionError](err); !ok || e.Subject != subject || ctx.Err() != nil {
			t.Errorf("got %v, want a PermissionError for %s before the deadline", err, subject)
		}
	}
}

// TestValueNotificationsCannotBeForged checks the assumption of kv.ValueStore.Watch: a process
// that may not write a set cannot make a watcher take a message for the notification of a write.
func TestValueNotificationsCannotBeForged(t *testing.T) {
	natstest.Gate(t)
	forEachValuesLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		ctx := natstest.Within(t, nodetest.WaitTimeout)
		natstest.Check(t, fabric.CreateMailboxes(ctx, r.ConfigAs("root"), "mallory", "c2"))
		writer := flagsOf(r, "m1")
		stored := natstest.Must(writer.Put(ctx, "k", []byte("true")))(t)

		// The watch reports what it has seen before the writer's next value.
		watcher := flagsOf(r, "m2")
		natstest.Must(watcher.Cached(ctx))(t)
		seen := natstest.Go(func() (wrong []string) {
			for view, err := range watcher.Watch(ctx, "") {
				e, _ := view.Get("k")
				if err != nil || string(e.Value) == "last" {
					return append(wrong, fmt.Sprint(err))
				}
				if string(e.Value) != "true" {
					wrong = append(wrong, fmt.Sprintf("%q", e.Value))
				}
			}
			return wrong
		})

		// The admin counts what reaches the feed, to show that the attempts are real ones.
		feed := natstest.Must(newAttacker(r, "root").ctl.SubscribeSync(abbreviations.Replace("P.kv.u.flags.>")))(t)
		for _, pid := range []fabric.PID{"o1", "mallory", "c2"} {
			forgeNotifications(t, newAttacker(r, pid), stored.Revision)
		}
		var replies, chosen int
		for m, err := feed.NextMsg(time.Second); err == nil; m, err = feed.NextMsg(time.Second) {
			replies++
			if bytes.Contains(m.Data, []byte(`"key":"u.flags.k"`)) {
				chosen++
			}
		}
		if r.Layout != permission.Isolated && (replies == 0 || chosen == 0) {
			t.Errorf("%d replies have reached the feed, %d of them with chosen data; want some, or the test shows nothing", replies, chosen)
		}

		natstest.Must(writer.Put(ctx, "k", []byte("last")))(t)
		if got := natstest.Await(t, "the end of the watch", seen); len(got) != 1 || got[0] != "<nil>" {
			t.Errorf("the watch has yielded %v before its end, want only the stored value", got)
		}
	})
}

// forgeNotifications tries to make the key k of the set flags look changed, or deleted.
func forgeNotifications(t *testing.T, a *attacker, rev uint64) {
	forged := valuerecord.Record{Key: "u.flags.k", Base: rev, Exists: true, Data: []byte("forged")}.Encode()
	header := func(extra ...string) nats.Header {
		h := nats.Header{
			"Nats-Expected-Last-Subject-Sequence": {"0"}, "Nats-Sequence": {fmt.Sprint(rev + 1000)},
			"Nats-Subject": {abbreviations.Replace("KV.u.flags.k")},
		}
		for _, name := range extra {
			h.Set(name, "DEL")
		}
		return h
	}
	send := func(subject, reply string, h nats.Header, data []byte) {
		m := &nats.Msg{Subject: abbreviations.Replace(subject), Reply: abbreviations.Replace(reply), Header: h, Data: data}
		natstest.Check(t, a.ctl.PublishMsg(m))
		natstest.Flush(t, a.ctl)
	}

	for _, nc := range []*nats.Conn{a.msg, a.ctl} {
		if a.mayPublish(nc, &nats.Msg{Subject: abbreviations.Replace("P.kv.u.flags.k"), Header: header(), Data: forged}) {
			t.Errorf("%s may publish to the feed", a.pid)
		}
	}
	send("KV.u.other.k", "", header(), forged)

	// A mailbox delivers a message with the headers and the data that its sender has chosen. A
	// direct get of the history has the headers of a real write. Replies that are sent to the key
	// are stored, and so cause a real notification.
	pid, bucket := string(a.pid), kv.Name("t", fabric.DefaultEnv)
	for i, target := range []string{"P.kv.u.flags.k", "P.kv.u.flags.k", "KV.u.flags.k", "KV.u.flags.k"} {
		h := header([][]string{nil, {"KV-Operation"}}[i%2]...)
		h.Set("Nats-Expected-Last-Subject-Sequence-Subject", "fab.t.production.d.nobody.nobody") // so the guard holds
		send("P.d."+pid+"."+pid, "", h, forged)
		time.Sleep(50 * time.Millisecond) // the server stores it
		send("API.CONSUMER.MSG.NEXT.MAIL.mb-"+pid, target, nil, []byte(`{"batch":1,"no_wait":true}`))

		send(kv.NeedsOf(bucket, "").History[0], target, header(), []byte(`{"last_by_subj":"$KV.fab_t_production.b"}`))
		send(kv.NeedsOf(bucket, "").History[0], target, header(), []byte(`{"seq":1}`))
		send("API.STREAM.MSG.GET.BUCKET", target, header(), []byte(`{"last_by_subj":"$KV.fab_t_production.u.other.k"}`))
		for question, data := range allowedRequests {
			send(question, target, header(), []byte(data))
		}
	}
}
