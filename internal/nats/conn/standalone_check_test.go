package conn

import (
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// tests/security has the rules, with a custom dialer. This test uses real sockets.
func TestFindSeparateServerUsesTheProgramsNetDialer(t *testing.T) {
	natstest.Medium(t)
	urls := natstest.Start(t).URL() + "," + natstest.Start(t).URL()
	var dials atomic.Int32
	counting := &net.Dialer{Control: func(string, string, syscall.RawConn) error {
		dials.Add(1)
		return nil
	}}
	cn := natstest.Must(Dial(t.Context(), Config{
		URL: urls, Options: []nats.Option{nats.Dialer(counting), nats.DontRandomize()},
		Subjects: wire.NewSubjects("c", "e", "a"), Lease: time.Minute, Logger: natstest.Logger(t, "a"),
	}))(t)
	defer cn.Close()

	connected, other := FindSeparateServer(t.Context(), cn.NC, "")

	if got, want := connected+","+other, strings.ReplaceAll(urls, "nats://", ""); got != want {
		t.Errorf("FindSeparateServer = %s, want %s", got, want)
	}
	if got := dials.Load(); got != 2 {
		t.Errorf("the program's dialer has made %d attempts, want 2", got)
	}
}
