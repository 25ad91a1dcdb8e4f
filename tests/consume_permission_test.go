package tests

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/permission"
)

// With the printed permissions a member consumes a stream, stores outputs and shows how far it is, and
// is refused nothing.
func TestPermissionsConsume(t *testing.T) {
	for _, layout := range permission.Layouts {
		t.Run(string(layout), func(t *testing.T) {
			r, js := streamRealm(t, layout, map[fabric.PID]fabric.Scope{"c1": {Streams: []string{"ORDERS", "BILLS"}, Subjects: []string{"bills.>"}}})
			makeStreams(t, js, 1)
			const messages = 200 // too many if each request to the server gets one only
			for i := range messages {
				natstest.Must(js.Publish(t.Context(), fmt.Sprintf("orders.%d.new", i%3), []byte("x")))(t)
			}
			m := r.join("c1")
			c, err := consume.Join(natstest.Within(t, patience), m, consume.Config{
				Stream: "ORDERS", Group: "g", KeyToken: 2, SaveEvery: 100 * time.Millisecond,
				Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"},
			})
			natstest.Check(t, err)
			ctx, stop := context.WithTimeout(t.Context(), patience)
			defer stop()
			go func() {
				for c.Stats().Handled < messages && ctx.Err() == nil {
					time.Sleep(10 * time.Millisecond)
				}
				stop()
			}()
			if err := c.Handle(ctx, func(_ context.Context, m *consume.Message) error {
				m.Publish("bills."+m.Key, nil)
				return nil
			}); ctx.Err() != context.Canceled {
				t.Errorf("Handle = %v: %d of %d messages were handled", err, c.Stats().Handled, messages)
			}
			if lag, err := consume.ReadLag(natstest.Within(t, patience), m, consume.Config{Group: "g"}); err != nil || lag.Behind != 0 {
				t.Errorf("ReadLag = %+v, %v", lag, err)
			}
			nothingRefused(t, r.server)
		})
	}
}
