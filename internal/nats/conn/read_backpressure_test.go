package conn

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/errno"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Closing the connection ends a reader that is held back.
func TestGateOpensOnClose(t *testing.T) {
	s := natstest.Start(t)
	g := new(Gate)
	conn := s.Connect(func(o *nats.Options) error { g.Install(o); return nil })
	ch := make(chan *nats.Msg, GateCap)
	for range highWaterMark + 1 {
		ch <- nil
	}
	g.Watch(&ch)
	natstest.Check(t, conn.Publish("x", nil))
	done := make(chan struct{})
	go func() { conn.Close(); close(done) }()
	natstest.Await(t, "Close to return", done)
}

// Messages that could not be sent on a connection that is given up do not arrive later.
func TestGivenUpConnectionSendsNoMore(t *testing.T) {
	l := natstest.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer l.Close()
	raw := natstest.Must(net.Dial("tcp", l.Addr().String()))(t)
	server := natstest.Must(l.Accept())(t)
	defer server.Close()
	c, err := (&Gate{PingTimeout: 20 * time.Millisecond}).wrap(raw, nil)
	natstest.Check(t, err)
	defer c.Close()
	natstest.Check(t, raw.SetWriteDeadline(time.Now().Add(100*time.Millisecond)))
	sent := 0
	for b := make([]byte, 1<<20); err == nil; { // until neither side's system takes more
		var n int
		n, err = raw.Write(b)
		sent += n
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("Read = %v of a server that is silent", err)
	}
	c.Close()
	natstest.Check(t, server.SetReadDeadline(time.Now().Add(10*time.Second)))
	got, err := io.Copy(io.Discard, server)
	reset := errno.Is(err, syscall.ECONNRESET) || natstest.UnderWine() // Wine reports it as EOF
	if !reset || got >= int64(sent) {
		t.Errorf("the server got %d of %d bytes, and then %v; want fewer, and a reset", got, sent, err)
	}
}

// TestSilenceCountsFromTheLastRead: reads share deadlines, but a connection is given up neither earlier nor later
// for that.
func TestSilenceCountsFromTheLastRead(t *testing.T) {
	const ping = 16 * time.Second
	for _, gap := range []time.Duration{time.Second, 13 * time.Second, 15 * time.Second, 27 * time.Second} {
		natstest.FakeTime(t, func(t *testing.T) {
			raw, server := net.Pipe()
			c := natstest.Must((&Gate{PingTimeout: ping}).wrap(raw, nil))(t)
			go func() {
				for range 5 {
					time.Sleep(gap)
					_, _ = server.Write([]byte{1}) // what is not read fails below
				}
			}()
			b := make([]byte, 1)
			for i := range 5 {
				if _, err := c.Read(b); err != nil {
					t.Fatalf("read %d, each %v: %v", i, gap, err)
				}
			}
			began := time.Now()
			if _, err := c.Read(b); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("Read = %v of a server that is silent", err)
			}
			if got, want := time.Since(began), ping*11/4; got != want {
				t.Errorf("after reads each %v, the connection is given up after %v, want %v", gap, got, want)
			}
		})
	}
}
