package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
)

// A node tells a remote of CloseRemote and Add with requests of these types.
const (
	typeClose  = "ClusterClose"
	typeReopen = "ClusterReopen"
)

// CloseRemote ends the relation between this node and r. Afterwards neither lists the other or exchanges messages with it,
// and both call their callbacks as for a remote that has left. Both stay members of the fabric, and keep their other
// remotes. That lasts until one of them calls [Node.Add] for the other, or is restarted.
//
// Messages to r that were sent before the call arrive. Those from r that are not in Inbox yet are dropped, unless the mode
// is [fabric.Durable]. CloseRemote waits until r has taken note, for at most Config.Timeout. If that fails, Config.OnError
// gets the error, and r may keep listing this node.
func (n *Node) CloseRemote(r Remote) {
	if r == n.Addr() || !n.tracker.closeRemote(r) {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.cfg.Timeout)
	defer cancel()
	err := n.notify(ctx, r, typeClose)
	if errors.Is(err, fabric.ErrNoPeer) { // there is no such process, and the next one under that PID must not be closed
		n.tracker.reopenRemote(r)
	} else if err != nil {
		n.reportError(fmt.Errorf("close the remote %s: %w", r, err))
	}
}

// reopen undoes CloseRemote on both sides. It tells r first, so that r does not drop this node's next message.
func (n *Node) reopen(ctx context.Context, r Remote) error {
	if err := n.notify(ctx, r, typeReopen); err != nil {
		return err
	}
	n.tracker.reopenRemote(r)
	return nil
}

// notify sends r a request of the given type, behind all messages that were sent before.
func (n *Node) notify(ctx context.Context, r Remote, typ string) error {
	// Flush waits for all remotes, so a slow one must not use up the time of the request.
	flush, cancel := context.WithTimeout(ctx, n.cfg.Timeout/2)
	defer cancel()
	if err := n.node.Flush(flush); err != nil && flush.Err() == nil {
		n.reportError(err)
	}
	_, err := n.node.RequestMsg(ctx, &fabric.Message{To: fabric.PID(r), Type: typ})
	return err
}

// handleRequest handles the requests of notify, and refuses all others.
func (n *Node) handleRequest(m *fabric.Message) error {
	switch m.Type {
	case typeClose:
		n.tracker.closeRemote(Remote(m.From))
	case typeReopen:
		n.tracker.reopenRemote(Remote(m.From))
	default:
		n.reportError(fmt.Errorf("request %d from %s: %w", m.ID, m.From, errRequest))
		return &fabric.RemoteError{Code: CodeNoRequests, Message: errRequest.Error()}
	}
	return nil
}
