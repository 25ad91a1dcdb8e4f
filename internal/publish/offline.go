package publish

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// bufferOffline keeps p until the connection is back, if p may wait and there is room. The caller holds b.mu.
func (pub *Publisher) bufferOffline(p *packet) bool {
	buffered := pub.offline.put(p, time.Now())
	if buffered {
		pub.links.wake.Set() // so that package fabric calls Lapse in time
	}
	return buffered
}

func (pub *Publisher) bufferAfterFailure(p *packet) bool {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	return pub.bufferOffline(p)
}

// resumeIfConnected wakes Run if something waits for the connection, and the connection is back. The caller holds b.mu.
func (pub *Publisher) resumeIfConnected() bool {
	if pub.offline.empty() || !pub.nc.IsConnected() {
		return false
	}
	pub.wakeRun()
	return true
}

// ExpireOffline gives up messages that have waited too long for the connection. If the connection is back, it has Run
// publish the others. It reports whether any message still waits.
func (pub *Publisher) ExpireOffline(now time.Time) (waits bool) {
	pub.mu.Lock()
	expired := pub.offline.removeExpired(now)
	pub.resumeIfConnected()
	waits = !pub.offline.empty()
	if !waits && !pub.busy {
		pub.offline.active.Store(false)
	}
	pub.mu.Unlock()
	pub.reportExpired(expired)
	return waits
}

func (pub *Publisher) reportExpired(expired []*packet) {
	for _, p := range expired {
		p.reportFailures(errdefs.ErrDisconnected, pub.cfg.OnFailure)
	}
}

// Buffered returns how many messages wait for the connection.
func (pub *Publisher) Buffered() int {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	return pub.offline.n
}

// disconnectedError returns the error of a message that is not sent because others wait for the connection.
func (pub *Publisher) disconnectedError() error {
	if pub.nc.IsClosed() {
		return conn.WrapError(nats.ErrConnectionClosed)
	}
	return conn.WithRefusal(pub.nc, errdefs.ErrDisconnected)
}
