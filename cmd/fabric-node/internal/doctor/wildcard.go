package doctor

import (
	"errors"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// checkWildcardSubscribers reports a subscriber or stream that receives the messages to every PID.
// The fabric learns that a PID is absent from the server's "no responders", which that suppresses.
func (d *doctor) checkWildcardSubscribers() {
	probe := d.probeMessage(d.prefix + wire.ClassPeer + probeRecipient + "." + names.WritePID(string(d.pid)))
	probe.Reply = d.nc.NewInbox()
	replies, err := d.nc.SubscribeSync(probe.Reply)
	if err != nil {
		return // the connection is lost, which the next checks report
	}
	defer replies.Unsubscribe()

	// isPermitted flushes, and the server sends "no responders" before it confirms the flush.
	if !d.isPermitted(d.nc, func() error { return d.nc.PublishMsg(probe) }) {
		return // checkPermissions reports that
	}
	if _, err := replies.NextMsg(0); errors.Is(err, nats.ErrNoResponders) {
		return
	}

	d.Found.add("subjects", Warning, "end that subscription, which may be a nats sub or a tap of class u, or narrow the subjects of that stream",
		"a wildcard subscriber or a stream receives %s%s>, so messages to an absent PID are not reported, and requests to it time out",
		d.prefix, wire.ClassPeer)
}
