package conn

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestDenialsAreBounded: each stranger may want its answer where the node may not publish.
func TestDenialsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(nil, wire.NewSubjects("c1", "test", "a"))
		deny := func(subject string) {
			l.AsyncError(nil, fmt.Errorf("%w: Permissions Violation for Publish to %q", nats.ErrPermissionViolation, subject))
		}
		deny("first")
		for i := range 10 * maxDenied {
			if i%maxDenied == 0 {
				time.Sleep(denialTTL)
			}
			deny(fmt.Sprint("_INBOX.", i))
		}
		deny("last")
		if n := len(l.denied); n > maxDenied {
			t.Errorf("%d denials are kept, want at most %d", n, maxDenied)
		}
		if d, ok := l.denied["last"]; !ok || d.op != "publish" {
			t.Errorf("the last denial is %v, %t", d, ok)
		}
		if l.firstDenial == nil || l.firstDenial.Subject != "first" {
			t.Errorf("the first denial is %v", l.firstDenial)
		}
	})
}
