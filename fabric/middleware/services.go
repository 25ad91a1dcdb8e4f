package middleware

import (
	"context"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
)

// Services is a [Node] that sends each request to a service ([fabric.Node.Anycast]). To is the name of the
// service, and one of the nodes that serve it replies. That lets such requests go through middleware:
//
//	services := middleware.Wrap(middleware.Services{Node: node}, middleware.Retry{})
//	stock, err := typed.Call[Query, Stock](ctx, services, "stock", q)
type Services struct {
	// Node sends the requests. A [*fabric.Node] can be used. Services does not close it.
	Node interface {
		AnycastMsg(ctx context.Context, service string, m *fabric.Message) (*fabric.Message, error)
	}
}

// RequestMsg calls AnycastMsg of the node, for the service m.To.
func (s Services) RequestMsg(ctx context.Context, m *fabric.Message) (*fabric.Message, error) {
	return s.Node.AnycastMsg(ctx, string(m.To), m)
}

// SendMsg returns an error that wraps [fabric.ErrNotRequest], because a service takes only requests.
func (s Services) SendMsg(_ context.Context, m *fabric.Message) error {
	return fmt.Errorf("send to service %s: %w", m.To, fabric.ErrNotRequest)
}
