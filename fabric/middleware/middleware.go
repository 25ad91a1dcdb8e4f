package middleware

import (
	"context"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
)

// A Handler handles messages. It is what [fabric.Node.Handle] calls.
type Handler func(ctx context.Context, m *fabric.Message) ([]byte, error)

// A Sender sends m. If request is true, it waits for the reply and returns it; otherwise it returns nil. It
// does not modify m.
type Sender func(ctx context.Context, m *fabric.Message, request bool) (*fabric.Message, error)

// An Inbound is middleware for messages that are received.
type Inbound interface{ Handler(next Handler) Handler }

// An Outbound is middleware for messages that are sent.
type Outbound interface{ Sender(next Sender) Sender }

// Handle returns h with the middleware around it. The first one is the outermost.
func Handle(h Handler, ms ...Inbound) Handler {
	h = wrapHandler(h, func(ctx context.Context, _ *fabric.Message, f nextFunc[[]byte]) ([]byte, error) {
		data, err := f(ctx)
		return data, stripRelayedCode(err)
	})
	for _, v := range slices.Backward(ms) {
		h = v.Handler(h)
	}
	return h
}

// A Node is what a [Peer] sends its messages through: a [*fabric.Node], another [*Peer],
// [Services] or [Keys].
type Node interface {
	SendMsg(ctx context.Context, m *fabric.Message) error
	RequestMsg(ctx context.Context, m *fabric.Message) (*fabric.Message, error)
}

// A Peer sends messages as a [fabric.Node] does, but through middleware. It is a typed.Sender. It does not
// close the Node.
type Peer struct{ send Sender }

// Wrap returns n with the middleware around it. The first one is the outermost.
func Wrap(n Node, ms ...Outbound) *Peer {
	send := Sender(func(ctx context.Context, m *fabric.Message, request bool) (answer *fabric.Message, err error) {
		if request {
			answer, err = n.RequestMsg(ctx, m)
		} else {
			err = n.SendMsg(ctx, m)
		}
		if err != nil {
			return nil, restoreSentinel(err)
		}
		return answer, nil
	})
	for _, v := range slices.Backward(ms) {
		send = v.Sender(send)
	}
	return &Peer{send}
}

// SendMsg is [fabric.Node.SendMsg].
func (p *Peer) SendMsg(ctx context.Context, m *fabric.Message) error {
	_, err := p.send(ctx, m, false)
	return err
}

// RequestMsg is [fabric.Node.RequestMsg].
func (p *Peer) RequestMsg(ctx context.Context, m *fabric.Message) (*fabric.Message, error) {
	return p.send(ctx, m, true)
}

// Send is [fabric.Node.Send].
func (p *Peer) Send(ctx context.Context, to fabric.PID, data []byte) error {
	return p.SendMsg(ctx, &fabric.Message{To: to, Data: data})
}

// Broadcast is [fabric.Node.Broadcast].
func (p *Peer) Broadcast(ctx context.Context, data []byte) error {
	return p.Send(ctx, fabric.Everyone, data)
}

// Request is [fabric.Node.Request].
func (p *Peer) Request(ctx context.Context, to fabric.PID, data []byte) (*fabric.Message, error) {
	return p.RequestMsg(ctx, &fabric.Message{To: to, Data: data})
}

// A nextFunc calls the next middleware, or finally the handler or the node.
type nextFunc[R any] func(ctx context.Context) (R, error)

// wrapHandler builds a Handler from around, a function that is written to work in both directions.
func wrapHandler(next Handler, around func(context.Context, *fabric.Message, nextFunc[[]byte]) ([]byte, error)) Handler {
	return func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		return around(ctx, m, func(ctx context.Context) ([]byte, error) { return next(ctx, m) })
	}
}

// wrapSender builds a Sender from around, in the same way.
func wrapSender(next Sender, around func(context.Context, *fabric.Message, nextFunc[*fabric.Message]) (*fabric.Message, error)) Sender {
	return func(ctx context.Context, m *fabric.Message, request bool) (*fabric.Message, error) {
		return around(ctx, m, func(ctx context.Context) (*fabric.Message, error) { return next(ctx, m, request) })
	}
}
