package typed

import (
	"context"

	"github.com/natsfabric/natsfabric/fabric"
)

// A Sender sends messages: a [*fabric.Node], or a node with middleware.
type Sender interface {
	SendMsg(ctx context.Context, m *fabric.Message) error
	RequestMsg(ctx context.Context, m *fabric.Message) (*fabric.Message, error)
}

// Send sends v to the process named to, in the node's default mode. It returns the errors of
// [fabric.Node.SendMsg], and [ErrEncode].
func Send[T any](ctx context.Context, n Sender, to fabric.PID, v T) error {
	return send(ctx, n, &fabric.Message{To: to}, nil, v)
}

// Broadcast sends v to all members but this one.
func Broadcast[T any](ctx context.Context, n Sender, v T) error {
	return Send(ctx, n, fabric.Everyone, v)
}

// Publish sends v to all nodes that have joined a topic, except this node, as [fabric.Node.Publish] does.
func Publish[T any](ctx context.Context, n Sender, topic string, v T) error {
	return send(ctx, n, &fabric.Message{Topic: topic}, nil, v)
}

// SendMsg is like [Send], with all fields that a message can have. If To is [fabric.Everyone], it is a
// [Broadcast]. It does not change m.
func SendMsg[T any](ctx context.Context, n Sender, m *Message[T]) error {
	return send(ctx, n, m.copyFields(), m.Codec, m.Value)
}

// send encodes v into out, and sends out. A nil codec stands for the default.
func send[T any](ctx context.Context, n Sender, out *fabric.Message, c Codec, v T) error {
	if err := encodeInto(out, c, v); err != nil {
		return err
	}
	if err := n.SendMsg(ctx, out); err != nil {
		return restoreSentinel(err, nameOf[T]())
	}
	return nil
}

// Call sends req to the process named to, and waits for the reply. It returns the errors of
// [fabric.Node.RequestMsg], and [ErrEncode], [ErrUnknownType], [ErrUnknownCodec] and [ErrDecode].
// If such an error also wraps a [*fabric.RemoteError], the error is about the request. Otherwise
// the error is about the reply. For a handler that returns no value, as with [Handle], Resp is
// struct{}.
func Call[Req, Resp any](ctx context.Context, n Sender, to fabric.PID, req Req) (Resp, error) {
	return call[Req, Resp](ctx, &fabric.Message{To: to}, nil, req, n.RequestMsg)
}

// CallMsg is like [Call], with all fields that a message can have. It does not change m.
func CallMsg[Req, Resp any](ctx context.Context, n Sender, m *Message[Req]) (Resp, error) {
	return call[Req, Resp](ctx, m.copyFields(), m.Codec, m.Value, n.RequestMsg)
}

// An Anycaster sends a request to one of the nodes that serve a service. A [*fabric.Node] is one.
type Anycaster interface {
	AnycastMsg(ctx context.Context, service string, m *fabric.Message) (*fabric.Message, error)
}

// Anycast is like [Call], but one of the nodes that serve a service gets the request. They can serve it
// with
//
//	node.Serve(ctx, service, 4, mux.Serve)
//
// Anycast returns the same errors as [Call], except that the errors of [fabric.Node.Anycast]
// replace the errors of RequestMsg.
func Anycast[Req, Resp any](ctx context.Context, n Anycaster, service string, req Req) (Resp, error) {
	return call[Req, Resp](ctx, &fabric.Message{}, nil, req, func(ctx context.Context, m *fabric.Message) (*fabric.Message, error) {
		return n.AnycastMsg(ctx, service, m)
	})
}

// An askFunc sends a request, and waits for the reply.
type askFunc func(context.Context, *fabric.Message) (*fabric.Message, error)

// call encodes req into out, passes out to ask, and decodes the reply.
func call[Req, Resp any](ctx context.Context, out *fabric.Message, c Codec, req Req, ask askFunc) (Resp, error) {
	var zero Resp
	if err := encodeInto(out, c, req); err != nil {
		return zero, err
	}
	answer, err := ask(ctx, out)
	if err != nil {
		return zero, restoreSentinel(err, nameOf[Req]())
	}
	v, err := Decode[Resp](answer, c)
	if err != nil {
		return zero, asLocalError(err, "answer of "+string(answer.From))
	}
	return v, nil
}

// copyFields returns a copy of the fields besides the value, which the caller may change.
func (m *Message[T]) copyFields() *fabric.Message {
	if m.Message == nil {
		return &fabric.Message{}
	}
	return new(*m.Message)
}

// encodeInto sets the Type and Data of out.
func encodeInto[T any](out *fabric.Message, c Codec, v T) (err error) {
	if out.Type, out.Data, err = encode(c, true, v); err != nil {
		return asLocalError(err, nameOf[T]())
	}
	return nil
}

func nameOf[T any]() string {
	t, _ := derefType[T]()
	return GoName(t)
}
