//go:build unix

package tests

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A keyTotal is the state of a key in the nemesis. It depends on each message and on their order.
type keyTotal struct{ Messages, Hash uint64 }

func (total *keyTotal) add(seq uint64) {
	total.Messages++
	total.Hash = total.Hash*31 + seq
}

// An init function would be too late: see addNemesisWorkload.
var _ = func() bool {
	handleNemesisStream = func(ctx context.Context, c *consume.Consumer, _ consume.Config, handle consume.Handler) error {
		return c.HandleState(ctx, func(ctx context.Context, m *consume.Message, total *keyTotal) error {
			total.add(m.Sequence) // also in an attempt that fails
			return handle(ctx, m)
		})
	}
	return true
}()

// checkTotals compares the stored states with the outputs, which other checks compare with the input.
func (w *consumeWorkload) checkTotals(h consumeHistory) {
	t := w.nm.t
	node := nodetest.Join(t, w.nm.c.URL(), "auditor", passive)
	totals, err := consume.ListStates[keyTotal](natstest.Within(t, consumeRecovery), node, consume.Config{Group: consumeGroup})
	if err != nil {
		t.Errorf("consume: %v", err)
		return
	}

	if wrong := h.wrongTotals(totals); len(wrong) > 0 {
		t.Errorf("consume: %d totals are wrong; the first: %v", len(wrong), wrong[0])
	}
	t.Logf("consume: %d keys have a total", len(totals))
}

// wrongTotals finds the keys whose total is not that of their outputs, in order.
func (h consumeHistory) wrongTotals(totals map[string]keyTotal) (wrong []error) {
	keyOf := map[uint64]string{}
	for _, m := range h.inputs {
		keyOf[m.seq] = m.key
	}
	want := map[string]keyTotal{}
	for key := range totals {
		want[key] = keyTotal{}
	}
	for _, seq := range h.outputs {
		total := want[keyOf[seq]]
		total.add(seq)
		want[keyOf[seq]] = total
	}

	for _, key := range slices.Sorted(maps.Keys(want)) {
		if totals[key] != want[key] {
			wrong = append(wrong, fmt.Errorf("total: key %s has %+v, want %+v", key, totals[key], want[key]))
		}
	}
	return wrong
}

func TestNemesisTotalsChecker(t *testing.T) {
	h := consumeHistory{inputs: []inputMessage{{seq: 1, key: "a"}, {seq: 2, key: "a"}, {seq: 3, key: "b"}}, outputs: []uint64{1, 2}}
	totalOf := func(seqs ...uint64) (total keyTotal) {
		for _, seq := range seqs {
			total.add(seq)
		}
		return total
	}

	for name, tt := range map[string]struct {
		totals map[string]keyTotal
		right  bool
	}{
		"each message counts once":  {map[string]keyTotal{"a": totalOf(1, 2)}, true},
		"a message counts twice":    {map[string]keyTotal{"a": totalOf(1, 2, 2)}, false},
		"the order is wrong":        {map[string]keyTotal{"a": totalOf(2, 1)}, false},
		"a state is lost":           {nil, false},
		"a skipped message counted": {map[string]keyTotal{"a": totalOf(1, 2), "b": totalOf(3)}, false},
	} {
		if wrong := h.wrongTotals(tt.totals); (len(wrong) == 0) != tt.right {
			t.Errorf("%s: got %v, want the totals to be right: %t", name, wrong, tt.right)
		}
	}
}
