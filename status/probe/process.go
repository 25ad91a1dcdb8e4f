package probe

import (
	"context"
	"net/http"
	"sync/atomic"

	"github.com/natsfabric/natsfabric/fabric"
)

// A Process serves the probes of a process that must respond before it has joined, such as one
// whose embedded server waits for its peers. Until [Process.SetNode] is called, the process is
// alive but not ready. The zero value is ready to use.
type Process struct {
	// Ready is a further condition of /readyz, or nil. Set it to the method Ready of an embedded
	// server to which the node connects by its URL, because [Handler] cannot know that server.
	Ready func() error

	node atomic.Pointer[http.Handler]
}

// SetNode makes p respond as [Handler] does for node. It may be called while p is serving.
func (p *Process) SetNode(ctx context.Context, node *fabric.Node) {
	p.node.Store(new(Handler(ctx, node)))
}

// ServeHTTP serves /livez, /readyz and /leader.
func (p *Process) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/readyz" && p.Ready != nil {
		if err := p.Ready(); err != nil {
			writeResult(w, []string{err.Error()})
			return
		}
	}

	switch node := p.node.Load(); {
	case node != nil:
		(*node).ServeHTTP(w, r)
	case r.URL.Path == "/livez":
		writeResult(w, nil)
	default:
		writeResult(w, []string{"node: not joined yet"})
	}
}
