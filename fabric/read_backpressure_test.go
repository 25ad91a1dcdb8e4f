package fabric

import (
	"crypto/tls"
	"crypto/x509"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// If the gate was open before a read, the messages of that read fit the channel. This also holds for the
// shortest possible messages, and with TLS.
func TestGateLeavesRoomForOneRead(t *testing.T) {
	natstest.Slow(t)
	const count = 60_000
	web := httptest.NewTLSServer(nil) // it has a certificate
	defer web.Close()
	trusted := x509.NewCertPool()
	trusted.AddCert(web.Certificate())
	for _, tt := range []struct {
		name   string
		server *tls.Config
		client []nats.Option
	}{
		{name: "plain"},
		{"tls", &tls.Config{Certificates: web.TLS.Certificates}, []nats.Option{nats.Secure(&tls.Config{RootCAs: trusted})}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := startServerWith(t, &server.Options{TLSConfig: tt.server, TLSTimeout: 20})
			g := new(conn.Gate)
			nc := connect(t, s, append(tt.client, func(o *nats.Options) error { g.Install(o); return nil })...)
			b := startNode(t, nc, "b", nil, func(c *transportConfig) { c.gate = g })
			plain := connect(t, s, tt.client...)
			q := b.transport.inbound.inbox
			q.mu.Lock() // the dispatcher stops at its next batch
			for range count {
				natstest.Publish(t, plain, "fab.c1.test.u.b.ext", nil)
			}
			natstest.Flush(t, plain)
			for ctx := deadline(t); !g.Paused() && b.transport.scope.Dropped() == 0; {
				if ctx.Err() != nil {
					t.Fatal("the gate is still open")
				}
			}
			held := len(b.transport.inbound.ch)
			q.mu.Unlock()
			for range count {
				receive(t, b)
			}
			if n := b.transport.scope.Dropped(); n != 0 || held > conn.GateCap*9/10 {
				t.Errorf("%d messages in a channel of %d, nats.go dropped %d", held, conn.GateCap, n)
			}
		})
	}
}

// A connection on which there is nothing to say is kept, and given up when the server does
// not answer any more.
func TestIdleConnectionIsPinged(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		wire := s.Link()
		lost := make(chan error, 1)
		cfg := Config{Cluster: "c", PID: "a", Lease: 5 * time.Second, NATS: []nats.Option{
			nats.InProcessServer(wire), nats.DisconnectErrHandler(func(_ *nats.Conn, err error) { lost <- err }),
		}}
		cfg = natstest.Must(cfg.withDefaults())(t)
		l := natstest.Must(dialNode(t.Context(), cfg))(t)
		defer l.Close()
		select {
		case err := <-lost:
			t.Fatalf("quiet, and lost: %v", err)
		case <-time.After(time.Minute):
		}
		began := time.Now()
		wire.Cut()
		<-lost
		// At worst it has just been answered: 7/16 and 4/16 of a lease.
		if took := time.Since(began); took > 3500*time.Millisecond {
			t.Errorf("found after %v", took)
		}
	})
}
