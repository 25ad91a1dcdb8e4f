package own

import (
	"context"
	"errors"

	"github.com/natsfabric/natsfabric/fabric"
)

// Leave is [fabric.Node.Leave] for an adapter that owns its node. In the libraries that the
// adapters replace, it is no error to close with unread messages, so Leave omits that. The node
// still logs them, and tells their senders.
func Leave(ctx context.Context, node *fabric.Node) error {
	err := node.Leave(ctx)
	if lost, ok := errors.AsType[*fabric.DrainError](err); ok && lost.Unacknowledged == 0 {
		return node.Leave(ctx) // a second call returns only whether the PID was released
	}
	return err
}
