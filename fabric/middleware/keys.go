package middleware

import (
	"context"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
)

// Keys is a [Node] that sends each request to the owner of a key in a balance group. To is the key,
// which may be any string. That lets such requests go through middleware:
//
//	carts := middleware.Wrap(middleware.Keys{Group: g}, otelfabric.Trace{})
//	cart, err := typed.Call[Item, Cart](ctx, carts, "ada", item)
type Keys struct {
	// Group sends the requests. A *balance.Group can be used. Keys does not leave it.
	Group interface {
		RequestMsg(ctx context.Context, key string, m *fabric.Message) (*fabric.Message, error)
	}
}

// RequestMsg calls RequestMsg of the group, for the key m.To.
func (k Keys) RequestMsg(ctx context.Context, m *fabric.Message) (*fabric.Message, error) {
	return k.Group.RequestMsg(ctx, string(m.To), m)
}

// SendMsg returns an error that wraps [fabric.ErrNotRequest], because a key takes only requests.
func (k Keys) SendMsg(_ context.Context, m *fabric.Message) error {
	return fmt.Errorf("send to key %q: %w", m.To, fabric.ErrNotRequest)
}
