package actionrecord_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/actionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// All actions share one key, so each can conflict with another operator's.
func TestStoreRetriesAfterAConcurrentAction(t *testing.T) {
	natstest.Medium(t)
	for name, code := range map[string]jetstream.ErrorCode{
		"stored":    jetstream.JSErrCodeStreamWrongLastSequence,
		"in flight": jsapi.GuardInFlight,
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", Env: "test", Conn: s.Connect()}))(t)
			defer node.Leave(t.Context())
			session := inside.Host(node).Session

			refusal := fmt.Appendf(nil, `{"error":{"code":400,"err_code":%d}}`, code)
			stop := s.Intercept("$KV."+kv.Name("c", "test")+"."+bucketkey.Action, func([]byte) []byte { return refusal })
			defer time.AfterFunc(100*time.Millisecond, stop).Stop()
			natstest.Check(t, actionrecord.Store(t.Context(), session, actionrecord.Record{Action: actionrecord.PauseJob, Name: "backup"}))

			stored := natstest.Must(session.Bucket().Get(t.Context(), bucketkey.Action))(t)
			if got := natstest.Must(actionrecord.Parse(stored))(t).Name; got != "backup" {
				t.Errorf("the stored action is for %q, want backup", got)
			}
		})
	}
}
