package mail

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestOpenBesideAnother: a server of a cluster may refuse to make a stream that another
// process has just made, and not find it for a moment.
func TestOpenBesideAnother(t *testing.T) {
	s := natstest.Start(t)
	ctx := natstest.Within(t, 30*time.Second)
	cfg := Config{Name: "fab_c_e", Mail: "m.*.*", Dead: "x.*.*", Replicas: 1, Bytes: 1 << 20, Quota: 10, Age: Window, Logger: slog.New(slog.DiscardHandler)}
	natstest.Check(t, New(s.Connect(), cfg).Open(ctx, true))
	var infos, creates atomic.Int64
	s.RelayAPI(func(m *nats.Msg) bool {
		switch {
		case strings.HasSuffix(m.Subject, "STREAM.CREATE.fab_c_e_mail"):
			creates.Add(1)
		case strings.HasSuffix(m.Subject, "STREAM.INFO.fab_c_e_mail") && infos.Add(1) <= 2:
			_ = m.Respond([]byte(`{"error":{"code":404,"err_code":10059,"description":"stream not found"}}`))
			return true
		}
		return false
	})
	cfg.Domain = natstest.RelayDomain
	natstest.Check(t, New(s.Connect(), cfg).Open(ctx, true))
	if infos.Load() < 3 || creates.Load() != 1 {
		t.Errorf("%d times looked for, %d times made", infos.Load(), creates.Load())
	}
}
