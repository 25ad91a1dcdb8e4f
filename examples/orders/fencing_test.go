package main

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// The service takes its tokens from locks. docs/fencing.md also offers those of these groups.
var (
	byPartition = balance.Config{Group: "packing", Partitions: 16, Mode: balance.StrictIndex}
	byIndex     = balance.Config{Group: "shipping", Workers: 1, Mode: balance.StrictEpoch}
)

func TestScalingUnderAFence(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) { testScaling(t, newMemoryStore()) })
}

// testScaling checks that each order accepts its owner while a group grows and shrinks.
func testScaling(t *testing.T, db store) {
	f := fabrictest.New(t)
	nodes := []*fabric.Node{f.Join("a"), f.Join("b")}
	for _, cfg := range []balance.Config{byPartition, byIndex} {
		if n := countMissingItems(t, db, nodes, cfg); n != 0 {
			t.Errorf("group %s: %d items are missing, want none", cfg.Group, n)
		}
	}

	// The setting that the guide warns of shows that this test detects a refused owner.
	unsuitable := balance.Config{Group: "unsuitable", Workers: 1, Mode: balance.StrictIndex}
	if countMissingItems(t, db, nodes, unsuitable) == 0 {
		t.Error("StrictIndex without partitions: no items are missing, want some")
	}
}

// countMissingItems scales a group up to all nodes, and down to the first. At each size, the owner
// of each order adds an item. It returns how many of those items the store lacks in the end.
func countMissingItems(t *testing.T, db store, nodes []*fabric.Node, cfg balance.Config) (missing int64) {
	var ids []int64
	for range 16 {
		id, err := db.create(t.Context(), newOrder())
		check(t, err)
		ids = append(ids, id)
	}

	cfg.OnChange = func(balance.Share) {} // no work runs during a rebalance
	var members []*balance.Group
	want := newOrder().Items
	addItems := func() {
		tokens := awaitTokens(t, members, max(cfg.Partitions, len(members)))
		for i, id := range ids {
			if err := addFencedItem(t.Context(), db, id, tokens[i%len(tokens)]); !errors.Is(err, errFenced) {
				check(t, err)
			}
		}
		want++
	}
	for _, node := range nodes {
		g, err := balance.Join(t.Context(), node, cfg)
		check(t, err)
		members = append(members, g)
		addItems()
	}
	for last := len(members) - 1; last > 0; last-- {
		check(t, members[last].Leave(t.Context()))
		members = members[:last]
		addItems()
	}

	for _, id := range ids {
		o, err := db.read(t.Context(), id)
		check(t, err)
		missing += want - o.Items
	}
	return missing
}

// awaitTokens waits until the members have divided total numbers evenly, and returns their tokens.
func awaitTokens(t *testing.T, members []*balance.Group, total int) map[int]uint64 {
	tokens := map[int]uint64{}
	eventually(t, fmt.Sprint(len(members), " members have their shares"), func() bool {
		clear(tokens)
		for n, g := range members {
			if g.Share().Total != len(members) {
				return false
			}
			for i := range total {
				if token, err := g.Token(i); err == nil {
					tokens[i] = token
				}
			}
			if len(tokens) != (n+1)*total/len(members) {
				return false
			}
		}
		return true
	})
	return tokens
}

func addFencedItem(ctx context.Context, db store, id int64, token uint64) error {
	o, err := db.claim(ctx, id, token)
	if err != nil {
		return err
	}
	o.Items++
	return db.write(ctx, o, token)
}
