package main

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A memoryStore implements store for tests in fake time, which cannot use a real database.
type memoryStore struct {
	// writeDelay is how long a write takes. It gives other work the chance to interfere.
	writeDelay time.Duration
	writing    atomic.Int64 // the number of writes in flight

	mu     sync.Mutex // guards the fields below
	orders map[int64]order
	tokens map[int64]uint64
}

func newMemoryStore() *memoryStore {
	return &memoryStore{writeDelay: 10 * time.Millisecond, orders: map[int64]order{}, tokens: map[int64]uint64{}}
}

func (m *memoryStore) create(_ context.Context, o order) (int64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	o.ID = int64(len(m.orders) + 1)
	m.orders[o.ID] = o
	return o.ID, nil
}

func (m *memoryStore) read(_ context.Context, id int64) (order, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.copyOf(id)
}

func (m *memoryStore) copyOf(id int64) (order, error) {
	o, ok := m.orders[id]
	if !ok {
		return order{}, errNotFound
	}
	o.Payments = maps.Clone(o.Payments)
	return o, nil
}

func (m *memoryStore) claim(_ context.Context, id int64, token uint64) (order, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if token < m.tokens[id] {
		return order{}, errFenced
	}
	m.tokens[id] = token
	return m.copyOf(id)
}

func (m *memoryStore) write(ctx context.Context, o order, token uint64) error {
	m.writing.Add(1)
	defer m.writing.Add(-1)
	select {
	case <-time.After(m.writeDelay):
	case <-ctx.Done():
		return ctx.Err()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if token != m.tokens[o.ID] {
		return errFenced
	}
	m.orders[o.ID] = o
	return nil
}

func (m *memoryStore) overdue(_ context.Context, now time.Time) (ids []int64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, o := range m.orders {
		if o.State == stateOpen && o.PayBy.Before(now) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, nil
}

// A pipeListener accepts in-memory connections, because fake time stands still while a goroutine waits for the network.
type pipeListener struct {
	conns     chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
}

func newPipeListener() *pipeListener {
	return &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Net: "pipe", Name: "pipe"} }
