package conn

import (
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// unresponsiveAddress returns a local address at which connecting times out, as it does for an internal
// address that is dialed from outside. The test listens there with a full backlog.
func unresponsiveAddress(t *testing.T) string {
	t.Helper()
	fd := natstest.Must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))(t)
	f := os.NewFile(uintptr(fd), "silent")
	t.Cleanup(func() { f.Close() })
	natstest.Check(t, syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	natstest.Check(t, syscall.Listen(fd, 0))
	name := natstest.Must(syscall.Getsockname(fd))(t)
	address := fmt.Sprintf("127.0.0.1:%d", name.(*syscall.SockaddrInet4).Port)
	for range 10 {
		c, err := net.DialTimeout("tcp", address, 100*time.Millisecond)
		if err != nil {
			return address
		}
		t.Cleanup(func() { c.Close() })
	}
	t.Skip("a full backlog still answers")
	return ""
}

// TestAdvertisedAddressesThatDoNotAnswer: a server tells its clients an address that does not answer. The first
// outage costs little time for it, and the next one none.
func TestAdvertisedAddressesThatDoNotAnswer(t *testing.T) {
	inner := unresponsiveAddress(t)
	run := func(advertise string, routes ...*url.URL) *server.Server {
		t.Helper()
		s, err := server.NewServer(&server.Options{
			Host: "127.0.0.1", Port: server.RANDOM_PORT, ClientAdvertise: advertise, Routes: routes, NoSigs: true, NoLog: true,
			Cluster: server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: server.RANDOM_PORT},
		})
		natstest.Check(t, err)
		t.Cleanup(s.Shutdown)
		s.Start()
		if !s.ReadyForConnections(waitTimeout) {
			t.Fatal("a server does not start")
		}
		return s
	}
	other := run(inner)
	s := run("", &url.URL{Scheme: "nats", Host: other.ClusterAddr().String()})
	back := make(chan struct{})
	l, err := Dial(t.Context(), Config{URL: s.ClientURL(), Subjects: wire.NewSubjects("c", "e", "a"), Lease: 5 * time.Second, Logger: slog.New(slog.DiscardHandler), Options: []nats.Option{
		nats.ReconnectHandler(func(*nats.Conn) { back <- struct{}{} }),
	}})
	natstest.Check(t, err)
	defer l.Close()
	want := []string{"nats://" + inner}
	natstest.Eventually(t, "the server to tell of "+inner, func() bool { return slices.Equal(l.NC.DiscoveredServers(), want) })
	var given []time.Duration
	dial := l.gate.dialer.dial
	l.gate.dialer.dial = func(d net.Dialer, network, address string) (net.Conn, error) {
		if address == inner {
			given = append(given, d.Timeout)
		}
		return dial(d, network, address)
	}
	for outage := range 2 {
		natstest.Check(t, l.NC.ForceReconnect())
		<-back
		if !slices.Equal(given, []time.Duration{shortDialTimeout}) {
			t.Errorf("after outage %d, the address got %v, want %v in the first one only", outage+1, given, shortDialTimeout)
		}
	}
}

// waitTimeout is how long a test waits for what takes milliseconds when the machine is not busy.
const waitTimeout = 30 * time.Second
