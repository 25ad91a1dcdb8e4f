package login

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// listenAsProxy returns a listener, and a dialer that takes it for a SOCKS proxy.
func listenAsProxy(t *testing.T, minTimeout, natsTimeout time.Duration) (net.Listener, nats.CustomDialer) {
	listener := natstest.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { listener.Close() })

	var o nats.Options
	option := natstest.Must(socksOption("socks5://"+listener.Addr().String(), minTimeout))(t)
	natstest.Check(t, option(&o))
	o.Timeout = natsTimeout
	return listener, o.CustomDialer
}

func TestUnansweredSocksAttemptTimesOut(t *testing.T) {
	const short, long = time.Millisecond, 30 * time.Millisecond
	for _, c := range []struct{ min, nats time.Duration }{{min: long, nats: short}, {min: short, nats: long}} {
		listener, dialer := listenAsProxy(t, c.min, c.nats)
		began := time.Now()
		err := natstest.Await(t, "the end of the attempt", natstest.Go(func() error {
			_, err := dialer.Dial("tcp", listener.Addr().String())
			return err
		}))
		if !os.IsTimeout(err) {
			t.Errorf("%+v: Dial = %v, want a timeout", c, err)
		}
		if got := time.Since(began); got < long {
			t.Errorf("%+v: the attempt took %v, want at least %v", c, got, long)
		}
	}
}

func TestSocksConnectionOutlastsItsTimeout(t *testing.T) {
	natstest.Medium(t)
	const timeout = time.Second
	listener, dialer := listenAsProxy(t, timeout, 0)
	served := natstest.Go(func() error {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		defer client.Close()
		const noLogin, connected = "\x05\x00", "\x05\x00\x00\x01\x00\x00\x00\x00\x00\x00"
		_, writeErr := io.WriteString(client, noLogin+connected)
		_, readErr := io.Copy(io.Discard, client)
		return errors.Join(writeErr, readErr)
	})

	socket := natstest.Must(dialer.Dial("tcp", listener.Addr().String()))(t)
	if _, ok := socket.(*net.TCPConn); !ok {
		t.Errorf("Dial returned a %T, want a *net.TCPConn", socket)
	}
	time.Sleep(timeout)
	natstest.Must(io.WriteString(socket, "PING\r\n"))(t)
	socket.Close()
	natstest.Check(t, <-served)
}
