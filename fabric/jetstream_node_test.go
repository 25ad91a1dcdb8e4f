package fabric_test

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestJetStreamSubjects: a subject with a blank or a line break is refused. The server would take what follows for
// something else.
func TestJetStreamSubjects(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx := within(t, time.Minute)
		js := natstest.Must(join(t, s, "a").JetStream(ctx))(t)
		defer js.Conn().Close()
		for _, subject := range []string{"orders.of ada", "orders.of\r\nPING", ""} {
			if err := js.Conn().Publish(subject, nil); !errors.Is(err, nats.ErrBadSubject) {
				t.Errorf("publish to %q = %v, want ErrBadSubject", subject, err)
			}
		}
		natstest.Check(t, js.Conn().FlushWithContext(ctx))
	})
}
