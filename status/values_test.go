package status_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/values"
)

func setOf(t *testing.T, n *fabric.Node, name string) *values.Set {
	t.Helper()
	return natstest.Must(values.New(n, values.Config{Name: name}))(t)
}

// checkValueSets follows two sets through writes and a deletion, with a reader that keeps a cache.
func checkValueSets(t *testing.T, node *fabric.Node) {
	check := func(when string, want ...status.ValueSet) {
		t.Helper()
		f := natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t)
		if !slices.Equal(f.Values.Sets, want) || f.Values.Sets == nil {
			t.Errorf("%s: the sets are %s, want %s", when, text(t, f.Values.Sets), text(t, want))
		}
		if len(f.Problems) > 0 || len(f.Unread) > 0 {
			t.Errorf("%s: the problems are %v and the unread parts %v, want none", when, f.Problems, f.Unread)
		}
	}
	check("at first")

	flags, routes := setOf(t, node, "flags"), setOf(t, node, "routes")
	natstest.Must(flags.Put(t.Context(), "beta", []byte("on")))(t)
	natstest.Must(flags.Put(t.Context(), "dark", []byte("off")))(t)
	natstest.Must(routes.Put(t.Context(), "table", make([]byte, 20_000)))(t)
	check("after the writes", status.ValueSet{Name: "flags", Keys: 2, Bytes: 5}, status.ValueSet{Name: "routes", Keys: 1, Bytes: 20_000})

	natstest.Check(t, routes.Delete(t.Context(), "table"))
	check("after a deletion", status.ValueSet{Name: "flags", Keys: 2, Bytes: 5})
}

func TestValueSets(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		checkValueSets(t, node)

		exports(t, exposition(t, node),
			`natsfabric_value_set_keys{fabric="shop/production",set="flags"} 2`,
			`natsfabric_value_set_bytes{fabric="shop/production",set="flags"} 5`,
			`natsfabric_value_set_limit_keys{fabric="shop/production"} 4096`)
		onlyLocks := status.Config{Node: node, Only: status.Scope{Part: status.PartLocks}}
		if got := natstest.Must(status.Read(t.Context(), onlyLocks))(t).Values.Sets; len(got) > 0 {
			t.Errorf("a snapshot of the locks has the sets %v, want none", got)
		}
	})
}

func TestValueSetsOnThreeServers(t *testing.T) {
	natstest.Medium(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: "a", Conn: c.Connect(0)}))(t)
		defer node.Leave(context.WithoutCancel(t.Context()))
		checkValueSets(t, node)
	})
}

func TestRoomForValuesIsAProblemBeforeItIsUsedUp(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a", func(c *fabric.Config) { c.BucketBytes = 4 << 20 })
		set := setOf(t, node, "documents")
		read := func() *status.Fabric { return natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t) }

		// The problem appears at 80%, while writes still succeed.
		stored := 0
		for ; read().Values.PercentUsed() < 80; stored++ {
			if got := codes(read()); len(got) > 0 {
				t.Fatalf("with %d values, the problems are %q, want none", stored, got)
			}
			natstest.Must(set.Put(t.Context(), fmt.Sprint(stored), make([]byte, 16_000)))(t)
		}
		if got := formatProblems(read()); !matches(`^the room for shared values is 8\d% used`, got) {
			t.Errorf("with %d values, the problems are %q, want the room for values", stored, got)
		}
		exports(t, exposition(t, node),
			`natsfabric_problems_by_object{code="values_filling",fabric="shop/production",object="",severity="warning"} 1`,
			`natsfabric_values_bucket_limit_bytes{fabric="shop/production"} 2.097152e+06`)

		// A first snapshot fetches far less than the values.
		nc := s.Connect()
		natstest.Must(status.Read(t.Context(), status.Config{Conn: nc, Cluster: "shop"}))(t)
		if got, limit := nc.Stats().InBytes, uint64(stored*16_000/10); got > limit {
			t.Errorf("a snapshot has fetched %d bytes, want at most %d", got, limit)
		}
	})
}

func TestSlowCountOfValuesIsNoFailure(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		// Records without a label take a request each, which makes over 30 round trips.
		node := join(t, s.Link(), "a", func(c *fabric.Config) { c.BucketBytes = 4 << 20 })
		bucket := inside.Host(node).Session.Bucket()
		for i := range 1100 {
			w := kv.Write{Key: bucketkey.SharedValue("flags", fmt.Sprint(i)), Value: make([]byte, 1500)}
			natstest.Must(bucket.Put(t.Context(), w))(t)
		}
		far := s.Link()
		cfg := status.Config{Conn: s.Connect(nats.InProcessServer(far)), Cluster: "shop"}
		far.Delay(100 * time.Millisecond)

		f := natstest.Must(status.Read(natstest.Within(t, 5*time.Second), cfg))(t)
		if len(f.Unread) > 0 {
			t.Errorf("the unread parts are %v, want none", f.Unread)
		}
		if !f.Values.Uncounted {
			t.Errorf("the values are %+v, want them uncounted", f.Values)
		}
		if len(f.Problems) != 1 || f.Problems[0].Code != status.CodeValuesFilling {
			t.Errorf("the problems are %+v, want only the room for values", f.Problems)
		}

		cfg.Only.Part = status.PartMembers
		f = natstest.Must(status.Read(natstest.Within(t, 5*time.Second), cfg))(t)
		if len(f.Members) != 1 || f.Values.Uncounted {
			t.Errorf("a snapshot of the members has %d and the values %+v, want 1 and no count", len(f.Members), f.Values)
		}
	})
}

// The dashboard and the metrics read again and again, and must not lose their sets and warnings
// whenever a count is slow.
func TestSlowCountOfValuesKeepsTheLastCount(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node, far := join(t, s.Link(), "a"), s.Link()
		flags := natstest.Must(values.New(node, values.Config{Name: "flags"}))(t)
		natstest.Must(flags.Put(t.Context(), "k", []byte("on")))(t)
		cfg := status.Config{Node: join(t, far, "observer", passive), Only: status.Scope{Part: status.PartValues}}
		read := func() status.Values {
			return natstest.Must(status.Read(natstest.Within(t, 4*time.Second), cfg))(t).Values
		}
		first := read()

		// Records without a label take a request each.
		bucket := inside.Host(node).Session.Bucket()
		for i := range 400 {
			natstest.Must(bucket.Put(t.Context(), kv.Write{Key: bucketkey.SharedValue("rules", fmt.Sprint(i)), Value: []byte("{}")}))(t)
		}
		natstest.Must(flags.Put(t.Context(), "k2", nil))(t)
		far.Delay(100 * time.Millisecond)

		got := read()
		if !got.Uncounted {
			t.Fatalf("the values are %+v, want them uncounted", got)
		}
		if len(got.Sets) != 1 || got.Sets[0] != first.Sets[0] {
			t.Errorf("the sets are %+v, want those of the last count, %+v", got.Sets, first.Sets)
		}

		far.Delay(0)
		if got := read(); got.Uncounted || got.Sets[0].Keys != 2 {
			t.Errorf("after the count, the values are %+v, want the 2 keys of flags", got)
		}
	})
}

// Each write of the bucket changes its size, which is no change that a watcher waits for.
func TestWatchIgnoresTheSizeOfTheBucket(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		natstest.Must(setOf(t, node, "flags").Put(t.Context(), "beta", []byte("on")))(t)
		time.Sleep(5 * time.Second)

		snapshots := 0
		for _, err := range status.Watch(natstest.Within(t, time.Minute), status.Config{Node: node}) {
			if err == nil {
				snapshots++
			}
		}
		if snapshots != 1 {
			t.Errorf("Watch has yielded %d snapshots of an idle fabric, want 1", snapshots)
		}
	})
}
