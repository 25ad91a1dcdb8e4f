package publish

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// shelve keeps p until the connection is back, if p may wait and there is room. The caller holds b.mu.
func (b *Publisher) shelve(p *parcel) bool {
	kept := b.shelf.put(p, time.Now())
	if kept {
		b.links.wake.Set() // so that package fabric calls Lapse in time
	}
	return kept
}

func (b *Publisher) shelveFailed(p *parcel) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.shelve(p)
}

// resume wakes Run if something waits for the connection, and the connection is back. The caller holds b.mu.
func (b *Publisher) resume() bool {
	if b.shelf.empty() || !b.nc.IsConnected() {
		return false
	}
	b.rouse()
	return true
}

// Lapse gives up messages that have waited too long for the connection. If the connection is back, it has Run
// publish the others. It reports whether any message still waits.
func (b *Publisher) Lapse(now time.Time) (waits bool) {
	b.mu.Lock()
	late := b.shelf.late(now)
	b.resume()
	waits = !b.shelf.empty()
	if !waits && !b.busy {
		b.shelf.waits.Store(false)
	}
	b.mu.Unlock()
	b.expired(late)
	return waits
}

func (b *Publisher) expired(late []*parcel) {
	for _, p := range late {
		p.failures(errdefs.ErrDisconnected, b.cfg.Failed)
	}
}

// Shelved returns how many messages wait for the connection.
func (b *Publisher) Shelved() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.shelf.n
}

// away returns the error of a message that is not sent because others wait for the connection.
func (b *Publisher) away() error {
	if b.nc.IsClosed() {
		return conn.Explain(nats.ErrConnectionClosed)
	}
	return conn.Disconnected(b.nc, errdefs.ErrDisconnected)
}
