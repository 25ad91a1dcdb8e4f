package publish

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

// bufferOffline puts p into the offline buffer, and reports whether the buffer accepted it. The caller
// holds pub.mu.
func (pub *Publisher) bufferOffline(p *packet) bool {
	buffered := pub.offline.put(p, time.Now())
	if buffered {
		pub.links.wake.Set() // so that package fabric calls ExpireOffline in time
	}
	return buffered
}

func (pub *Publisher) bufferAfterFailure(p *packet) bool {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	return pub.bufferOffline(p)
}

// resumeIfConnected wakes Run if messages are buffered and the connection is back, and reports whether it
// did. The caller holds pub.mu.
func (pub *Publisher) resumeIfConnected() bool {
	if pub.offline.empty() || !pub.nc.IsConnected() {
		return false
	}
	pub.wakeRun()
	return true
}

// ExpireOffline fails the buffered messages whose TTL has passed. If the connection is back, it makes Run
// publish the others. It reports whether any messages are still buffered.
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
		pub.countLostToTopic(p)
		p.reportFailures(errdefs.ErrDisconnected, pub.cfg.OnFailure)
	}
}

// Buffered returns the number of messages in the offline buffer.
func (pub *Publisher) Buffered() int {
	pub.mu.Lock()
	defer pub.mu.Unlock()
	return pub.offline.n
}

// disconnectedError returns the error for a message that cannot be sent because it would overtake buffered
// ones.
func (pub *Publisher) disconnectedError() error {
	if pub.nc.IsClosed() {
		return conn.WrapError(nats.ErrConnectionClosed)
	}
	return conn.WithRefusal(pub.nc, errdefs.ErrDisconnected)
}
