package values_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/values"
)

// storeFreedToken stores what a sweep leaves after it has freed a key with token. Filling a set
// instead would take a second.
func storeFreedToken(t *testing.T, node *fabric.Node, token uint64) {
	freed := valuerecord.Freed{Key: "u.cfg._.freed", Token: token, Horizon: token}
	natstest.Must(inside.Host(node).Session.Bucket().Put(t.Context(), kv.Write{Key: freed.Key, Value: freed.Encode()}))(t)
}

func acquire(t *testing.T, node *fabric.Node, name string, limit int) *lock.Lock {
	locker := natstest.Must(lock.New(node, lock.Config{Limit: limit}))(t)
	return natstest.Must(locker.Acquire(t.Context(), name))(t)
}

func TestHeldTokenIsNotRefusedForTheFreedKeysOfOthers(t *testing.T) {
	for name, hold := range map[string]func(*testing.T, *fabric.Node) (uint64, func(context.Context) error){
		"a term": func(t *testing.T, node *fabric.Node) (uint64, func(context.Context) error) {
			term := nodetest.Campaign(t, nodetest.BillingElection(node))
			return term.Token(), term.Resign
		},
		"a lock": func(t *testing.T, node *fabric.Node) (uint64, func(context.Context) error) {
			held := acquire(t, node, "first", 1)
			return held.Token(), held.Release
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			ctx, a, b := t.Context(), join(t, s.Link(), "a"), join(t, s.Link(), "b")
			token, release := hold(t, a)
			higher := acquire(t, b, "other", 1).Token()
			storeFreedToken(t, b, higher)
			holder, operator := setOf(t, a).Fenced(token), setOf(t, b)

			put(t, holder, "own", "1")
			put(t, holder, "own", "2")
			put(t, operator, "inherited", "a new key inherits the token of the freed ones")
			wantError(t, "Delete of a key that an operator has created", holder.Delete(ctx, "inherited"), nil)

			// A key that the higher token has really used stays fenced, even if it has only read it.
			put(t, operator, "taken", "1")
			natstest.Must(operator.Fenced(higher).Get(ctx, "taken"))(t)
			wantError(t, "Put of another holder's key", errorOf(holder.Put(ctx, "taken", nil)), values.ErrFenced)

			wantError(t, "Put on a node that lacks the token", errorOf(operator.Fenced(token).Put(ctx, "new", nil)), values.ErrFenced)
			natstest.Check(t, release(ctx))
			wantError(t, "Put after the release", errorOf(holder.Put(ctx, "new", nil)), values.ErrFenced)
		})
	}
}

// The call begins while the token is held, and reads the freed keys after the successor has come.
func TestLeaderThatWasCutOffIsRefusedForFreedKeys(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		a, b := join(t, link, "a"), join(t, s.Link(), "b")
		former := setOf(t, a).Fenced(nodetest.Campaign(t, nodetest.BillingElection(a)).Token())
		link.Cut()
		late := natstest.Go(func() error { return errorOf(former.Put(t.Context(), "gone", nil)) })

		storeFreedToken(t, b, nodetest.Campaign(t, nodetest.BillingElection(b)).Token())
		link.Heal()
		wantError(t, "Put", <-late, values.ErrFenced)
	})
}

func TestSharedTokensGetNoExemption(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, node := t.Context(), join(t, s.Link(), "a")
		group := natstest.Must(balance.Join(ctx, node, balance.Config{Group: "g", Partitions: 4, OnRevoke: func(context.Context, []int) {}}))(t)
		time.Sleep(2 * time.Second)
		set := setOf(t, node)
		partition, slot := set.Fenced(natstest.Must(group.Token(0))(t)), set.Fenced(acquire(t, node, "semaphore", 2).Token())

		// Only a deletion is refused, and already the first.
		put(t, partition, "k", "1")
		wantError(t, "Delete", partition.Delete(ctx, "k"), fabric.ErrConfig)
		wantError(t, "an Update that deletes", errorOf(partition.Update(ctx, "k", func([]byte) ([]byte, error) { return nil, nil })), fabric.ErrConfig)
		wantError(t, "an Update of nothing", errorOf(partition.Update(ctx, "absent", keep)), nil)
		wantError(t, "Get", errorOf(partition.Get(ctx, "k")), nil)

		storeFreedToken(t, node, acquire(t, node, "other", 1).Token())
		wantError(t, "a partition's Put of a new key", errorOf(partition.Put(ctx, "new", nil)), values.ErrFenced)
		wantError(t, "a semaphore's Put of a new key", errorOf(slot.Put(ctx, "new", nil)), values.ErrFenced)
	})
}
