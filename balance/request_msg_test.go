package balance

import (
	"context"
	"fmt"
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

func TestRequestMsg(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		joinGroup(t, s, "a", Config{Partitions: 4, OnRequest: func(_ context.Context, m *fabric.Message) ([]byte, error) {
			return fmt.Appendf(nil, "key %s, ID %d, type %s, tenant %v, %s", KeyOf(m), m.ID, m.Type, m.Header["tenant"], m.Data), nil
		}})
		asker := joinGroup(t, s, "asker", Config{Passive: true})

		// This is a request that a handler forwards, so it is still addressed to another key and owner.
		forwarded := func() *fabric.Message {
			return &fabric.Message{To: "b", Topic: "t", ID: 77, Type: "T", Data: []byte("apple"), Header: nats.Header{
				"tenant": {"x", "y"}, wire.HeaderGroupKey: {"other/bob"}, wire.HeaderGroupOwner: {"b"},
			}}
		}
		m := forwarded()
		reply := natstest.Must(asker.RequestMsg(t.Context(), "ada", m))(t)
		if got, want := string(reply.Data), "key ada, ID 77, type T, tenant [x y], apple"; got != want {
			t.Errorf("the owner got %q, want %q", got, want)
		}
		if want := forwarded(); !reflect.DeepEqual(m, want) {
			t.Errorf("the caller's message is now %+v, want %+v", m, want)
		}

		// Requests recycle their headers.
		reply = natstest.Must(asker.RequestMsg(t.Context(), "eve", &fabric.Message{ID: 78}))(t)
		if got, want := string(reply.Data), "key eve, ID 78, type , tenant [], "; got != want {
			t.Errorf("then the owner got %q, want %q", got, want)
		}
	})
}
