package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A cache is one process's copy of the map.
//
// Each write is a Reliable broadcast, which goes to the members in the writer's view. That view can
// lack a newcomer, and the write can still be on its way to the others, so only the writer is sure
// to have it. A process therefore copies from every member, again whenever that member joins, and
// a member replies only once its view has the requester. Each of its writes is then either in the
// reply, or broadcast to the requester.
//
// The mode is Reliable so that a writer waits for a slow member. In the default mode, a member
// whose inbox is full would reject the write, and its copy would stay stale.
//
// This needs entries that can be merged in any order, writers that are members, and a map that is
// small enough to copy often in one message. Otherwise use a JetStream stream. The map is lost when
// the last process stops.
type cache struct {
	node  *fabric.Node
	log   *slog.Logger
	tasks sync.WaitGroup // they end with the node

	mu      sync.Mutex // guards entries
	entries map[string]entry
}

// An entry is the latest write of a key. To delete a key, write an empty value, because the next
// copy would bring a removed entry back.
type entry struct {
	Version uint64
	Value   string
}

// replaces orders concurrent writes by their values, so that all processes choose the same one.
func (e entry) replaces(old entry) bool {
	return cmp.Or(cmp.Compare(e.Version, old.Version), cmp.Compare(e.Value, old.Value)) > 0
}

const (
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = 2 * time.Second
)

var errNotInView = errors.New("the requester is not in this member's view yet: retry")

// open joins the fabric, and returns when it has copied from the members of its first view. A
// deploy must wait for that before it stops the next process.
func open(ctx context.Context, cfg fabric.Config) (*cache, error) {
	c := &cache{log: cmp.Or(cfg.Logger, slog.Default()), entries: map[string]entry{}}
	// Without this function, Drain would fail for the writes to members that have stopped.
	cfg.OnUndeliverable = func(u fabric.Undeliverable) {
		c.log.Info("a member has missed a write; if it still runs, its next copy has it", "err", u)
	}
	var err error
	if c.node, err = fabric.Join(ctx, cfg); err != nil {
		return nil, err
	}

	ready := make(chan struct{})
	// With one worker, a reply has every write that arrived before its request.
	go func() { _ = c.node.Handle(context.WithoutCancel(ctx), 1, c.handle) }() // Drain ends it
	c.tasks.Go(func() { c.followMembers(ready) })
	select {
	case <-ready:
		return c, nil
	case <-ctx.Done():
		return nil, errors.Join(context.Cause(ctx), c.close(ctx))
	}
}

// close waits until the others have this process's writes, and leaves, even if ctx has ended.
func (c *cache) close(ctx context.Context) error {
	defer c.tasks.Wait()
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	return c.node.Drain(limited)
}

func (c *cache) get(key string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[key].Value
}

// set stores the write before it broadcasts it, so that no reply in between can lack it.
func (c *cache) set(ctx context.Context, key, value string) error {
	c.mu.Lock()
	e := entry{Version: c.entries[key].Version + 1, Value: value}
	c.entries[key] = e
	c.mu.Unlock()

	data, err := json.Marshal(map[string]entry{key: e})
	if err != nil {
		return err
	}
	return c.node.SendMsg(ctx, &fabric.Message{To: fabric.Everyone, Mode: fabric.Reliable, Data: data})
}

// merge applies a write or a copy. It is idempotent.
func (c *cache) merge(data []byte) error {
	var entries map[string]entry
	if err := json.Unmarshal(data, &entries); err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range entries {
		if e.replaces(c.entries[key]) {
			c.entries[key] = e
		}
	}
	return nil
}

// handle applies a write, or replies to a request for a copy. The request has its sender's
// incarnation, because the view may still have an earlier process with the same PID.
func (c *cache) handle(_ context.Context, m *fabric.Message) ([]byte, error) {
	if !m.IsRequest() {
		return nil, c.merge(m.Data)
	}
	isRequester := func(member fabric.Member) bool {
		return member.PID == m.From && strconv.FormatUint(member.Incarnation, 10) == string(m.Data)
	}
	if !slices.ContainsFunc(c.node.View().Members, isRequester) {
		return nil, errNotInView
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return json.Marshal(c.entries)
}

// followMembers starts the copies that each change of the view requires, until the node ends. It
// closes ready when those of the first view have ended.
func (c *cache) followMembers(ready chan<- struct{}) {
	ctx := c.node.Context()
	synced := false
	for change, err := range c.node.Changes(ctx) {
		if err != nil {
			return
		}
		pid := change.Member.PID
		switch {
		case change.Kind == fabric.Synced:
			synced = true
			c.tasks.Go(func() {
				c.copyFromAll(ctx)
				close(ready)
			})
		case !synced: // a member of the first view
		case change.Kind == fabric.Joined && pid != c.node.PID():
			c.tasks.Go(func() { c.copyFrom(ctx, pid) })
		case change.Kind == fabric.Joined, change.Kind == fabric.Left, change.Kind == fabric.Failed:
			// Either this process was out of the view, and may have missed anybody's writes, or
			// another one is gone, whose last writes may have reached only some members.
			c.tasks.Go(func() { c.copyFromAll(ctx) })
		}
	}
}

func (c *cache) copyFromAll(ctx context.Context) {
	var copies sync.WaitGroup
	for _, member := range c.node.View().Members {
		if member.PID != c.node.PID() {
			copies.Go(func() { c.copyFrom(ctx, member.PID) })
		}
	}
	copies.Wait()
}

// copyFrom merges a member's entries. It retries for as long as the member is in the view.
func (c *cache) copyFrom(ctx context.Context, pid fabric.PID) {
	isSource := func(member fabric.Member) bool { return member.PID == pid }
	delay := minRetryDelay
	for slices.ContainsFunc(c.node.View().Members, isSource) {
		reply, err := c.node.Request(ctx, pid, strconv.AppendUint(nil, c.node.Incarnation(), 10))
		if err == nil {
			err = c.merge(reply.Data)
		}
		if err == nil || errors.Is(err, fabric.ErrDraining) {
			return
		}
		if delay == maxRetryDelay {
			c.log.Warn("cannot copy from a member yet; retrying", "from", pid, "err", err)
		}

		select {
		case <-time.After(delay):
			delay = min(2*delay, maxRetryDelay)
		case <-ctx.Done():
			return
		}
	}
}
