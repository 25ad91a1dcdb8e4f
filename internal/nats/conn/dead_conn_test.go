package conn

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A linkDialer makes a link look like a network connection.
type linkDialer struct{ link *natstest.Link }

func (d linkDialer) Dial(string, string) (net.Conn, error) { return d.link.InProcessConn() }

func TestCheckServer(t *testing.T) {
	const checkTime = 1875 * time.Millisecond
	for _, c := range []struct {
		name      string
		inProcess bool
		roundTrip time.Duration
		fault     func(*Conn, *natstest.Link)
		want      bool // the socket is closed
	}{
		{name: "healthy", fault: func(*Conn, *natstest.Link) {}},
		{name: "silent", fault: func(_ *Conn, l *natstest.Link) { l.Cut() }, want: true},
		{name: "slow", roundTrip: checkTime * 9 / 10, fault: func(*Conn, *natstest.Link) {}},
		{name: "in this process", inProcess: true, fault: func(_ *Conn, l *natstest.Link) { l.Cut() }},
		{name: "backpressure", fault: func(c *Conn, _ *natstest.Link) {
			full := make(chan *nats.Msg, GateCap)
			for range GateCap {
				full <- nil
			}
			c.gate.Watch(&full)
			_ = c.NC.Flush() // ends the read that began before
		}},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			link.Delay(c.roundTrip)
			cfg := config(nats.SetCustomDialer(linkDialer{link}))
			cfg.URL = "127.0.0.1:1"
			if c.inProcess {
				cfg = config(nats.InProcessServer(link))
			}
			cn := natstest.Must(Dial(t.Context(), cfg))(t)
			defer cn.Close()
			c.fault(cn, link)
			synctest.Wait()

			began := time.Now()
			cn.CheckServer(t.Context())
			synctest.Wait()
			closed, abandoned := !cn.NC.IsConnected(), cn.TakeAbandoned()
			if took := time.Since(began); closed != c.want || abandoned != c.want || took > checkTime {
				t.Errorf("after %v: closed %t, abandoned %t; want %t within %v", took, closed, abandoned, c.want, checkTime)
			}
		})
	}
}
