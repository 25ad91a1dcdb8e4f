package bench

import (
	"context"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
)

const (
	// maxBurst limits the messages of a burst, and maxBurstBytes their total size. So a burst fits an inbox,
	// and the buffer that a server has for a slow connection.
	maxBurst      = 50_000
	maxBurstBytes = 10_000_000

	// broadcastTo is how many members receive a broadcast.
	broadcastTo = 4

	largeSize = 10_000_000
	// partSize is the size of the parts in which the fabric sends a large message.
	partSize = 256 << 10
)

// flood sends n messages, and returns when every inlet has them all.
func flood(ctx context.Context, n int, from *stamper, to []*inlet, send func([]byte) error) (time.Duration, error) {
	for _, i := range to {
		i.expect(n)
	}
	began := time.Now()
	for range n {
		if err := send(from.message()); err != nil {
			return 0, err
		}
	}
	for _, i := range to {
		if err := i.wait(ctx); err != nil {
			return 0, err
		}
	}
	return time.Since(began), nil
}

// flow prepares one side. Each message that send gets must arrive at all inlets.
func (s *Stage) flow(ctx context.Context, size int, to []*inlet, send func(context.Context, []byte) error) (side, error) {
	from := newStamper(0, size)
	for _, i := range to {
		if err := i.await(ctx, func(data []byte) error { return send(ctx, data) }); err != nil {
			return nil, err
		}
	}
	return func(ctx context.Context, n int) (time.Duration, error) {
		return flood(ctx, n, from, to, func(data []byte) error { return send(ctx, data) })
	}, nil
}

// plainFlow prepares the plain side: one connection publishes, and several receivers subscribe.
func (s *Stage) plainFlow(ctx context.Context, receivers int) (side, error) {
	tx, err := s.open()
	if err != nil {
		return nil, err
	}
	subject := s.Fabric + ".plain"
	var to []*inlet
	for range receivers {
		rx, err := s.open()
		if err != nil {
			return nil, err
		}
		i := newInlet(1)
		if err := subscribe(rx, subject, func(m *nats.Msg) { i.take(m.Data) }); err != nil {
			return nil, err
		}
		to = append(to, i)
	}
	return s.flow(ctx, s.Size, to, func(_ context.Context, data []byte) error { return tx.Publish(subject, data) })
}

// nodeFlow prepares the fabric's side: one member sends with send, and several receivers get the messages.
func (s *Stage) nodeFlow(ctx context.Context, receivers, size int, send func(context.Context, *fabric.Node, []byte) error) (side, error) {
	from, err := s.join(ctx, s.config("sender"))
	if err != nil {
		return nil, err
	}
	var to []*inlet
	for n := range receivers {
		node, err := s.join(ctx, s.config(receiver(n)))
		if err != nil {
			return nil, err
		}
		i := newInlet(1)
		s.read(node, i.take)
		to = append(to, i)
	}
	return s.flow(ctx, size, to, func(ctx context.Context, data []byte) error { return send(ctx, from, data) })
}

// receiver is the PID of the n-th receiver, from 0.
func receiver(n int) string { return "receiver-" + strconv.Itoa(n+1) }

// burstOf is how many messages of this size make the largest burst.
func burstOf(size int) int { return max(1, min(maxBurst, maxBurstBytes/size)) }

// send compares messages of a mode, sent to one member, with plain publishes.
func send(mode fabric.Mode) func(*Stage, context.Context) (*duel, error) {
	return func(s *Stage, ctx context.Context) (*duel, error) {
		plain, err := s.plainFlow(ctx, 1)
		if err != nil {
			return nil, err
		}
		node, err := s.nodeFlow(ctx, 1, s.Size, func(ctx context.Context, from *fabric.Node, data []byte) error {
			if mode == fabric.Fast {
				return from.Send(ctx, fabric.PID(receiver(0)), data)
			}
			return from.SendMsg(ctx, &fabric.Message{To: fabric.PID(receiver(0)), Mode: mode, Data: data})
		})
		return &duel{plain: plain, fabric: node, most: burstOf(s.Size)}, err
	}
}

// broadcast compares messages to all members with plain publishes to as many subscribers.
func (s *Stage) broadcast(ctx context.Context) (*duel, error) {
	plain, err := s.plainFlow(ctx, broadcastTo)
	if err != nil {
		return nil, err
	}
	node, err := s.nodeFlow(ctx, broadcastTo, s.Size, func(ctx context.Context, from *fabric.Node, data []byte) error {
		return from.Broadcast(ctx, data)
	})
	return &duel{plain: plain, fabric: node, most: burstOf(s.Size)}, err
}

// large compares messages of 10 MB with plain publishes of their parts. The receiver puts the parts
// together.
func (s *Stage) large(ctx context.Context) (*duel, error) {
	tx, rx, err := s.link()
	if err != nil {
		return nil, err
	}
	subject, to := s.Fabric+".plain", newInlet(1)
	var whole []byte
	err = subscribe(rx, subject, func(m *nats.Msg) {
		if string(m.Data) == knock {
			to.take(m.Data)
			return
		}
		if whole == nil {
			whole = make([]byte, 0, largeSize)
		}
		if whole = append(whole, m.Data...); len(whole) >= largeSize {
			to.take(whole)
			whole = nil
		}
	})
	if err != nil {
		return nil, err
	}
	part := min(partSize, int(tx.MaxPayload()))
	plain, err := s.flow(ctx, largeSize, []*inlet{to}, func(_ context.Context, data []byte) error {
		for len(data) > 0 {
			n := min(part, len(data))
			if err := tx.Publish(subject, data[:n]); err != nil {
				return err
			}
			data = data[n:]
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	node, err := s.nodeFlow(ctx, 1, largeSize, func(ctx context.Context, from *fabric.Node, data []byte) error {
		return from.SendMsg(ctx, &fabric.Message{To: fabric.PID(receiver(0)), Mode: fabric.Reliable, Data: data})
	})
	return &duel{plain: plain, fabric: node, most: 4}, err
}
