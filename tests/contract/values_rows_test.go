package contract

import (
	"context"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

// This file adds the calls of package values to the tables.

func init() {
	outageRows = append(outageRows, valuesOutageRows...)
	memoryRows = slices.Concat(valuesMemoryRows, memoryRows) // the last rows end the lease
	closedRows = append(closedRows, valuesClosedRows...)
	panicRows = append(panicRows, valuesPanicRows...)
}

func flagsOf(node *fabric.Node) *values.Set {
	return must(values.New(node, values.Config{Name: "flags"}))
}

// withFlag makes b store the key k, and returns its revision.
func (c *outageCell) withFlag() uint64 {
	return must(flagsOf(c.b).Put(c.t.Context(), "k", nil)).Revision
}

func keepValue(old []byte) ([]byte, error) { return old, nil }

// A write begins with a read, so it has had no effect if its first request gets no reply.
var valuesOutageRows = []outageRow{
	{"values.Set.Get", readCall, func(c *outageCell) error {
		c.withFlag()
		return errorOf(flagsOf(c.a).Get(c.begin(), "k"))
	}},
	{"values.Set.Get with a token", readCall, func(c *outageCell) error {
		return errorOf(flagsOf(c.a).Fenced(c.withFlag()).Get(c.begin(), "k"))
	}},
	{"values.Set.List", readCall, func(c *outageCell) error { return errorOf(flagsOf(c.a).List(c.begin(), "")) }},
	{"values.Set.Cached", readCall, func(c *outageCell) error { return errorOf(flagsOf(c.a).Cached(c.begin())) }},
	{"values.Set.Watch", readCall, func(c *outageCell) error { return firstViewError(c.begin(), flagsOf(c.a), "") }},
	{"values.Set.Watch after its first view", readCall.waiting(), func(c *outageCell) error {
		must(flagsOf(c.a).Cached(c.t.Context()))
		return nodetest.FirstError(flagsOf(c.a).Watch(c.begin(), ""))
	}},
	{"values.Set.Put", readCall, func(c *outageCell) error { return errorOf(flagsOf(c.a).Put(c.begin(), "k", nil)) }},
	{"values.Set.Put after a Put", writeCall, func(c *outageCell) error { // it needs no read
		must(flagsOf(c.a).Put(c.t.Context(), "k", nil))
		return errorOf(flagsOf(c.a).Put(c.begin(), "k", nil))
	}},
	{"values.Set.PutIf", readCall, func(c *outageCell) error { return errorOf(flagsOf(c.a).PutIf(c.begin(), "k", nil, 0)) }},
	{"values.Set.Update", readCall, func(c *outageCell) error {
		c.withFlag()
		return errorOf(flagsOf(c.a).Update(c.begin(), "k", keepValue))
	}},
	{"values.Set.Delete", readCall, func(c *outageCell) error {
		c.withFlag()
		return flagsOf(c.a).Delete(c.begin(), "k")
	}},
	{"values.Set.DeleteIf", readCall, func(c *outageCell) error {
		revision := c.withFlag()
		return flagsOf(c.a).DeleteIf(c.begin(), "k", revision)
	}},
}

// writeAfterRead has the rows that fail like reads in an outage, but that can be interrupted in
// their write. A Get with a token stores that token.
var writeAfterRead = []string{
	"values.Set.Get with a token", "values.Set.Put", "values.Set.PutIf", "values.Set.Update", "values.Set.Delete", "values.Set.DeleteIf",
}

func firstViewError(ctx context.Context, set *values.Set, prefix string) error {
	for _, err := range set.Watch(ctx, prefix) {
		return err
	}
	return nil
}

var valuesMemoryRows = []memoryRow{
	{"values.Set.Watch", func(c *memoryCall) {
		views := flagsOf(c.a).Watch(c.ctx, c.str("k"))
		for view, err := range views {
			c.keep(views, view, err)
			break
		}
	}},
	{"values.Set.Put", func(c *memoryCall) { c.keep(flagsOf(c.a).Put(c.ctx, c.str("k"), c.data())) }},
	{"values.Set.PutIf", func(c *memoryCall) { c.keepFailure(flagsOf(c.a).PutIf(c.ctx, c.str("created"), c.data(), 0)) }},
	{"values.Set.Update", func(c *memoryCall) {
		c.keep(flagsOf(c.a).Update(c.ctx, c.str("k"), func([]byte) ([]byte, error) { return c.data(), nil }))
	}},
	{"values.Set.Get", func(c *memoryCall) { c.keep(flagsOf(c.a).Get(c.ctx, c.str("k"))) }},
	{"values.Set.List", func(c *memoryCall) { c.keep(flagsOf(c.a).List(c.ctx, c.str("k"))) }},
	{"values.View.Get", func(c *memoryCall) {
		view, _ := flagsOf(c.a).Cached(c.ctx)
		c.keep(view.Get(c.str("k")))
	}},
	{"values.Set.DeleteIf", func(c *memoryCall) { c.keepFailure(flagsOf(c.a).DeleteIf(c.ctx, c.str("k"), 1)) }},
	{"values.Set.Delete", func(c *memoryCall) { c.keepFailure(flagsOf(c.a).Delete(c.ctx, c.str("k"))) }},
}

var valuesClosedRows = []struct {
	name string
	want error
	call func(*outageCell) error
}{
	{"values.New", nil, func(c *outageCell) error {
		c.begin()
		return errorOf(values.New(c.a, values.Config{Name: "flags"}))
	}},
	{"values.Set.Fenced", nil, func(c *outageCell) error {
		set := flagsOf(c.a)
		c.begin()
		set.Fenced(1)
		return nil
	}},
}

var valuesPanicRows = []struct {
	name string
	call func(*panicCall)
}{
	{"values.Set.Update", func(p *panicCall) {
		must(flagsOf(p.node).Update(p.ctx, "k", func([]byte) ([]byte, error) { p.f(); return []byte("1"), nil }))
	}},
	{"values.Set.Watch", func(p *panicCall) { rangeOver(p, flagsOf(p.node).Watch(p.ctx, "")) }},
}
