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

// sendBurst sends n messages, and returns when every sink has received them all.
func sendBurst(ctx context.Context, n int, from *payloadGenerator, to []*sink, send func([]byte) error) (time.Duration, error) {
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

// sendWorkload prepares one side of a comparison. Each message passed to send must arrive at all sinks.
func (s *Stage) sendWorkload(ctx context.Context, size int, to []*sink, send func(context.Context, []byte) error) (workload, error) {
	from := newPayloadGenerator(0, size)
	for _, i := range to {
		if err := i.awaitReachable(ctx, func(data []byte) error { return send(ctx, data) }); err != nil {
			return nil, err
		}
	}
	return func(ctx context.Context, n int) (time.Duration, error) {
		return sendBurst(ctx, n, from, to, func(data []byte) error { return send(ctx, data) })
	}, nil
}

// plainSendWorkload prepares the plain side: one connection publishes, and several receivers subscribe.
func (s *Stage) plainSendWorkload(ctx context.Context, receivers int) (workload, error) {
	tx, err := s.open()
	if err != nil {
		return nil, err
	}
	subject := s.Fabric + ".plain"
	var to []*sink
	for range receivers {
		rx, err := s.open()
		if err != nil {
			return nil, err
		}
		i := newSink(1)
		if err := subscribe(rx, subject, func(m *nats.Msg) { i.receive(m.Data) }); err != nil {
			return nil, err
		}
		to = append(to, i)
	}
	return s.sendWorkload(ctx, s.Size, to, func(_ context.Context, data []byte) error { return tx.Publish(subject, data) })
}

// fabricSendWorkload prepares the fabric's side: one member sends with send, and several receivers get the messages.
func (s *Stage) fabricSendWorkload(ctx context.Context, receivers, size int, send func(context.Context, *fabric.Node, []byte) error) (workload, error) {
	from, err := s.join(ctx, s.config("sender"))
	if err != nil {
		return nil, err
	}
	var to []*sink
	for n := range receivers {
		node, err := s.join(ctx, s.config(receiver(n)))
		if err != nil {
			return nil, err
		}
		i := newSink(1)
		s.receiveAll(node, i.receive)
		to = append(to, i)
	}
	return s.sendWorkload(ctx, size, to, func(ctx context.Context, data []byte) error { return send(ctx, from, data) })
}

// receiver is the PID of the n-th receiver, from 0.
func receiver(n int) string { return "receiver-" + strconv.Itoa(n+1) }

// maxBurstFor returns the number of messages of this size in the largest burst.
func maxBurstFor(size int) int { return max(1, min(maxBurst, maxBurstBytes/size)) }

// send compares messages of a mode, sent to one member, with plain publishes.
func send(mode fabric.Mode) func(*Stage, context.Context) (*comparison, error) {
	return func(s *Stage, ctx context.Context) (*comparison, error) {
		plain, err := s.plainSendWorkload(ctx, 1)
		if err != nil {
			return nil, err
		}
		node, err := s.fabricSendWorkload(ctx, 1, s.Size, func(ctx context.Context, from *fabric.Node, data []byte) error {
			if mode == fabric.Standard { // the call that most programs make
				return from.Send(ctx, fabric.PID(receiver(0)), data)
			}
			return from.SendMsg(ctx, &fabric.Message{To: fabric.PID(receiver(0)), Mode: mode, Data: data})
		})
		return &comparison{plain: plain, fabric: node, maxOps: maxBurstFor(s.Size)}, err
	}
}

// broadcast compares messages to all members with plain publishes to as many subscribers.
func (s *Stage) broadcast(ctx context.Context) (*comparison, error) {
	plain, err := s.plainSendWorkload(ctx, broadcastTo)
	if err != nil {
		return nil, err
	}
	node, err := s.fabricSendWorkload(ctx, broadcastTo, s.Size, func(ctx context.Context, from *fabric.Node, data []byte) error {
		return from.Broadcast(ctx, data)
	})
	return &comparison{plain: plain, fabric: node, maxOps: maxBurstFor(s.Size)}, err
}

// large compares messages of 10 MB with plain publishes of their parts. The receiver puts the parts
// together.
func (s *Stage) large(ctx context.Context) (*comparison, error) {
	tx, rx, err := s.openPair()
	if err != nil {
		return nil, err
	}
	subject, to := s.Fabric+".plain", newSink(1)
	var whole []byte
	err = subscribe(rx, subject, func(m *nats.Msg) {
		if string(m.Data) == probePayload {
			to.receive(m.Data)
			return
		}
		if whole == nil {
			whole = make([]byte, 0, largeSize)
		}
		if whole = append(whole, m.Data...); len(whole) >= largeSize {
			to.receive(whole)
			whole = nil
		}
	})
	if err != nil {
		return nil, err
	}
	part := min(partSize, int(tx.MaxPayload()))
	plain, err := s.sendWorkload(ctx, largeSize, []*sink{to}, func(_ context.Context, data []byte) error {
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
	node, err := s.fabricSendWorkload(ctx, 1, largeSize, func(ctx context.Context, from *fabric.Node, data []byte) error {
		return from.Send(ctx, fabric.PID(receiver(0)), data)
	})
	return &comparison{plain: plain, fabric: node, maxOps: 4}, err
}
