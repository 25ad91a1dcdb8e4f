package consume

import (
	"fmt"

	"github.com/nats-io/nats.go"
)

// watchConnection ends the consumer if its stream connection is closed. nats.go does not reconnect after a protocol
// error, so the member would keep its partitions and handle nothing.
func (c *Consumer) watchConnection() {
	nc := c.js.Conn()
	closed := nc.StatusChanged(nats.CLOSED)
	defer nc.RemoveStatusListener(closed)
	if !nc.IsClosed() {
		select {
		case <-closed:
		case <-c.ctx.Done():
			return
		}
	}
	err := nats.ErrConnectionClosed
	if last := nc.LastError(); last != nil {
		err = fmt.Errorf("%w after %w", err, last)
	}
	c.cancel(fmt.Errorf("consume %s: this member gives up its partitions, because it cannot read the stream; start it again: %w", c.cfg.Stream, err))
}
