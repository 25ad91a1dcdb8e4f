package conn

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A vital loss stops the node's renewals. On a borrowed connection, the program's own subscriptions
// may be what exceeds the limit, and the monitor cannot reconnect to find out when they fit again.
func TestSubscriptionLimitIsVitalOnlyOnAnOwnedConnection(t *testing.T) {
	for _, owned := range []bool{true, false} {
		natstest.RunBubble(t, fmt.Sprint("owned ", owned), func(t *testing.T, s *natstest.Server) {
			const limit = 3
			s.Tune(func(o *server.Options) { o.MaxSubs = limit })
			s.Restart()
			link := s.Link()
			cfg := config(append(link.Options(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
			if !owned {
				cfg.Borrowed = s.Connect(cfg.Options...)
			}
			c := natstest.Must(Dial(t.Context(), cfg))(t)
			defer c.Close()

			var last atomic.Pointer[Loss]
			last.Store(&Loss{})
			go c.MonitorSubscriptions(MonitorConfig{
				NeedOf: func(string) Need { return Unneeded },
				Report: func(loss Loss) { last.Store(&loss) },
			}).Run(t.Context())

			for range limit + 1 {
				natstest.Must(c.NC.SubscribeSync("orders"))(t)
			}
			time.Sleep(time.Second)
			link.Kill()
			time.Sleep(5 * time.Second)

			loss := last.Load()
			if !errors.Is(loss.Err, ErrSubscriptions) {
				t.Errorf("the loss is %v, want ErrSubscriptions", loss.Err)
			}
			if loss.Vital != owned {
				t.Errorf("the loss is vital: %t, want %t", loss.Vital, owned)
			}
		})
	}
}
