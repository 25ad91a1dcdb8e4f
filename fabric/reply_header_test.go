package fabric

import (
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The replies are queued together, so they would share a frame, which may have no header.
func TestReplyHeader(t *testing.T) {
	const callers = 3
	header := nats.Header{"tenant": {"x", "y"}}
	for _, tt := range []struct {
		name     string
		to       PID
		size     int
		fromPipe bool
		want     nats.Header
	}{
		{name: "in a burst", to: "b", fromPipe: true, want: header},
		{name: "in parts", to: "b", size: 300 << 10, fromPipe: true, want: header},
		{name: "to itself", to: "a", fromPipe: true, want: header},
		{name: "ReplyMsg ignores it by default", to: "b"},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			a, replier := pairOn(t, s.Connect(), s.Connect())
			if tt.to == "a" {
				replier = a
			}
			replies := make(chan *Message, callers)
			var requests []*Message
			for range callers {
				go func() {
					reply, err := a.Request(t.Context(), tt.to, nil)
					if err != nil {
						t.Error(err)
					}
					replies <- reply
				}()
				requests = append(requests, receive(t, replier))
			}

			ctx := t.Context()
			if tt.fromPipe {
				ctx = inside.WithReplyHeader(ctx)
			}
			release := func() {}
			if tt.size == 0 { // parts would wait for the publisher
				release = holdPublisher(replier)
			}
			for _, m := range requests {
				natstest.Check(t, m.ReplyMsg(ctx, &Message{Header: header, Data: make([]byte, tt.size)}))
			}
			release()

			for range callers {
				if reply := <-replies; reply != nil && !reflect.DeepEqual(reply.Header, tt.want) {
					t.Errorf("the reply has the header %v, want %v", reply.Header, tt.want)
				}
			}
		})
	}
}
