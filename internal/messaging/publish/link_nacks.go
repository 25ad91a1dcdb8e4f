package publish

import (
	"fmt"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A nack can be lost with a connection, and the link's next ack then covers the rejected message.
// So each ack repeats how many messages the receiver has nacked, and the sender compares that with
// its own count. One goroutine handles both nacks and acks, in the order of their arrival.

// errLostNack has no cause, because only the nack said whether a handler had begun.
var errLostNack = fmt.Errorf("%w: the receiver has rejected a message, but a broken connection has lost its ID "+
	"and the reason; check the receiver's log", errdefs.ErrUnknownOutcome)

// maxLostNacks limits the reports that one ack can cause.
const maxLostNacks = 65_536

// CountNacked records that pid has rejected count messages, which the caller has reported.
func (pub *Publisher) CountNacked(pid string, count int) {
	if l := pub.peerLink(pid); l != nil {
		l.nacked.Add(uint64(count))
	}
}

// reportLostNacks reports the rejections for which no nack has arrived. total is the receiver's
// count.
func (l *Link) reportLostNacks(total uint64) {
	known := l.nacked.Load()
	// The receiver repeats its count on a link for replies too, where CountNacked keeps none.
	if total <= known || l.dest.requester != "" || l.IsStream() {
		return
	}

	l.nacked.Add(total - known)
	for range min(total-known, maxLostNacks) {
		l.pub.cfg.OnFailure(Failure{To: l.dest.PID, Kind: wire.KindSend, Err: errLostNack})
	}
}
