package roster_test

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A deposed server reports an old view, and the current one refuses each write that relies on it. The coordinator backs
// off, and writes its view when the reads are current again.
func TestCoordinatorBacksOffAfterRefusals(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const maxReads = 20
		var reads atomic.Int32
		var staleReply atomic.Pointer[[]byte]
		s.RelayAPI(func(m *nats.Msg) bool {
			stale := staleReply.Load()
			if stale == nil || !bytes.Contains(m.Data, []byte(`"last_by_subj":"$KV.fab_test_production.v.x"`)) {
				return false
			}
			return reads.Add(1) <= maxReads && m.Respond(*stale) == nil // the limit ends a busy loop, in which fake time stands still
		})
		a := startNode(t, s, newSignalBus(), "a", true, func(p *testNode) { p.domain = natstest.RelayDomain })
		a.wants.Store(named("a"))
		a.awaitMembers(t, 1)
		reply := natstest.Must(s.Connect().Request("$JS.API.STREAM.MSG.GET.KV_fab_test_production", []byte(`{"last_by_subj":"$KV.fab_test_production.v.x"}`), time.Second))(t)
		e := natstest.Must(a.session.Bucket().Get(t.Context(), "v.x"))(t)
		staleReply.Store(&reply.Data)
		natstest.Must(a.session.Bucket().Put(t.Context(), kv.Write{Key: "v.x", Value: e.Value, GuardRev: e.Rev}))(t)
		a.wants.Store(named("a", "b"))
		time.Sleep(time.Second)
		if got := reads.Load(); got < 3 || got > maxReads {
			t.Errorf("the coordinator has read the view %d times in a second, want 3 to %d", got, maxReads)
		}
		staleReply.Store(nil)
		a.awaitMembers(t, 2)
	})
}
