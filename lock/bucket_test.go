package lock_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// The holder is cut off, and the others do not know yet that the bucket is a new one.
func TestRecreatedBucketGrantsNothingEarly(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		long := leaseOf(30 * time.Second) // nobody renews before the requests below
		holder := join(t, s, "a", mutex, long)
		b, c := join(t, s, "b", lock.Config{Limit: 2}, long), join(t, s, "c", lock.Config{Limit: 2}, long)
		held, js := holder.acquire(t, "x"), natstest.JetStream(t, s.Connect())
		holder.link.Cut()
		cfg := natstest.Stream(t, js, stream).CachedInfo().Config
		natstest.DeleteStream(t, js, stream)
		time.Sleep(time.Millisecond)
		cfg.FirstSeq = uint64(time.Now().UnixMicro()) + 1e6
		natstest.CreateStream(t, js, cfg)
		first, second := b.enqueue(t, "x"), c.enqueue(t, "x") // b creates the key, and c finds it
		if len(first)+len(second) > 0 {
			t.Fatal("the new bucket has granted the lock while its holder still trusts its lease")
		}
		release(t, successor(t, held, 5*time.Minute, first))
		release(t, successor(t, held, 5*time.Minute, second))
	})
}

// A guest's lease is longer than the time for which a new bucket stays closed.
func TestGuestWaitsAfterALostBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "member", mutex)
		holder := join(t, s, "a", mutex, guest, leaseOf(time.Minute))
		held := holder.acquire(t, "x")
		holder.link.Cut()
		natstest.DeleteStream(t, natstest.JetStream(t, s.Connect()), stream)
		time.Sleep(3 * ttl)
		waiter := join(t, s, "b", mutex, guest, leaseOf(time.Minute)).enqueue(t, "x")
		release(t, successor(t, held, time.Minute, waiter))
	})
}

// backUp copies the server's store, and returns a function that puts the copy in its place.
func backUp(t *testing.T, s *natstest.Server) (restore func()) {
	backup := filepath.Join(t.TempDir(), "backup")
	s.Stop()
	natstest.Check(t, os.CopyFS(backup, os.DirFS(s.StoreDir())))
	s.Start()
	return func() {
		s.Stop()
		natstest.Check(t, os.RemoveAll(s.StoreDir()))
		natstest.Check(t, os.CopyFS(s.StoreDir(), os.DirFS(backup)))
		s.Start()
	}
}

// The only survivor uses no lock before the restore, so it last saw a revision when it renewed its lease. The holder
// has used up many revisions since.
func TestTokensRiseAfterARestore(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		restore := backUp(t, s)
		// The times of renewals are random, and the restore must not come just after one of b.
		for began := time.Now(); time.Since(began) < ttl || b.node.LeaseLeft() > ttl*3/4; {
			release(t, a.acquire(t, "x"))
			time.Sleep(30 * time.Millisecond)
		}
		held := a.acquire(t, "x")
		a.link.Cut()
		restore()
		release(t, successor(t, held, time.Minute, b.enqueue(t, "x")))
	})
}

func TestPrintedPermissionsCoverLocks(t *testing.T) {
	natstest.Medium(t)
	var users []*server.User
	for pid, role := range map[string]fabric.Role{
		"admin": fabric.RoleAdmin, "a": fabric.RoleCandidate, "b": fabric.RoleCandidate, "observer": fabric.RoleObserver, "member": fabric.RoleMember,
	} {
		all := natstest.Must(fabric.Config{Cluster: "c", PID: fabric.PID(pid)}.Permissions(fabric.Scope{Role: role, Elections: []string{"only"}}))(t).All()
		users = append(users, &server.User{Username: pid, Password: pid, Permissions: &server.Permissions{
			Publish: &server.SubjectPermission{Allow: all.Publish}, Subscribe: &server.SubjectPermission{Allow: all.Subscribe},
		}})
	}
	s := natstest.Start(t, func(o *server.Options) { o.Users = users })
	login := func(c *fabric.Config) { c.NATS = append(c.NATS, nats.UserInfo(string(c.PID), string(c.PID))) }
	join(t, s, "admin", mutex, login)
	a, b := join(t, s, "a", mutex, login), join(t, s, "b", mutex, login)
	observer := natstest.Must(fabric.Join(t.Context(), fabric.Config{
		Cluster: "c", PID: "observer", Passive: true, NATS: append(s.Link().Options(), nats.UserInfo("observer", "observer")),
	}))(t)
	defer observer.Leave(t.Context())

	held, waiter := a.acquire(t, "x"), b.enqueue(t, "x")
	natstest.Eventually(t, "the observer to see the waiter", func() bool { return natstest.Must(lock.List(t.Context(), observer, 1))(t).Waiting == 1 })
	released := afterRevoke(held, func() { release(t, held) })
	natstest.Must(lock.Revoke(natstest.Within(t, time.Minute), b.node, "x"))(t)
	natstest.Await(t, "the release", released)
	held = successor(t, held, time.Minute, waiter)
	if len(s.Violations()) > 0 {
		t.Error("the server has denied something")
	}
	if _, err := lock.Revoke(natstest.Within(t, time.Minute), observer, "x"); !errors.Is(err, fabric.ErrPermission) || !held.Valid() {
		t.Errorf("Revoke with an observer's permissions = %v, want ErrPermission; holder valid: %t", err, held.Valid())
	}
	release(t, held)
	if _, err := join(t, s, "member", mutex, login).Acquire(natstest.Within(t, time.Minute), "x"); !errors.Is(err, fabric.ErrPermission) {
		t.Errorf("Acquire with a member's permissions = %v, want ErrPermission", err)
	}
}

// Waiters are ordered by the revisions at which they arrived, and those of a lost record mean nothing in the next one.
func TestWaitersKeepTheirTurnInANewRecord(t *testing.T) {
	for name, lose := range map[string]func(*testing.T, *nats.Conn){
		"record deleted": func(t *testing.T, nc *nats.Conn) { natstest.Remove(t, nc, subjectOf("x")) },
		"bucket deleted": func(t *testing.T, nc *nats.Conn) { natstest.DeleteStream(t, natstest.JetStream(t, nc), stream) },
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
			held := a.acquire(t, "x")
			first, second := b.enqueue(t, "x"), b.enqueue(t, "x")
			lose(t, s.Connect())
			next := successor(t, held, time.Minute, first)
			release(t, held)
			late := a.enqueue(t, "x")
			release(t, next)
			next = successor(t, next, ttl, second)
			release(t, next)
			release(t, successor(t, next, ttl, late))
		})
	}
}
