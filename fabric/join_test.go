package fabric

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestAwaitMembers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join := func(pid PID) *Node {
			return natstest.Must(Join(t.Context(), Config{Cluster: "c", PID: pid, Conn: s.Connect()}))(t)
		}
		a := join("a")
		defer a.Leave(context.Background())
		ctx := natstest.Within(t, time.Minute)
		if v, err := a.AwaitMembers(ctx, 2); !errors.Is(err, context.DeadlineExceeded) || len(v.Members) != 1 {
			t.Errorf("alone it returns %v, %v", v, err)
		}
		done := natstest.Go(func() int {
			v, _ := a.AwaitMembers(t.Context(), 3)
			return len(v.Members)
		})
		for _, pid := range []PID{"b", "c"} {
			n := join(pid)
			defer n.Leave(context.Background())
		}
		if got := <-done; got != 3 {
			t.Errorf("it returns with %d members, want 3", got)
		}
	})
}

// TestJoinTogether: two or three that join a new or an old fabric at about the same time see each other within
// a tenth of a second after the last of them began.
func TestJoinTogether(t *testing.T) {
	natstest.Slow(t)
	const most, trip = 100 * time.Millisecond, 100 * time.Microsecond
	for _, size := range []int{2, 3} {
		for _, apart := range []time.Duration{0, 5 * trip, 10 * trip, 20 * trip, 200 * trip, 600 * trip} {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				for _, fabric := range []string{"new", "old"} {
					took, nodes := make([]time.Duration, size), make([]*Node, size)
					began := time.Now().Add(time.Duration(size-1) * apart)
					var wg sync.WaitGroup
					for i := range size {
						link := s.Link()
						delay := trip << (2 * i) // the later one is the slower one, too
						link.Delay(delay)
						link.DelayHandshake(delay)
						wg.Go(func() {
							time.Sleep(time.Duration(i) * apart)
							n, err := Join(t.Context(), Config{Cluster: "c", PID: PID(fmt.Sprint("n", i)), NATS: []nats.Option{nats.InProcessServer(link)}})
							if err == nil {
								_, err = n.AwaitMembers(t.Context(), size)
							}
							if err != nil {
								t.Error(err)
							}
							took[i], nodes[i] = time.Since(began), n
						})
					}
					wg.Wait()
					if slices.Max(took) > most {
						t.Errorf("%d that join a %s fabric, %v apart, see each other after %v", size, fabric, apart, took)
					}
					for _, n := range nodes {
						if n != nil {
							natstest.Check(t, n.Leave(t.Context()))
						}
					}
					time.Sleep(10 * time.Second)
				}
			})
		}
	}
}

// A breakingDialer connects to a server, and breaks all its connections after a given number of reads.
type breakingDialer struct {
	link *natstest.Link

	mu    sync.Mutex // guards the fields below
	conns []net.Conn
	reads int
	at    int
}

type breakingConn struct {
	net.Conn
	b     *breakingDialer
	reads int // the first ones are of the handshake, during which nats.go holds locks
}

func (b *breakingDialer) InProcessConn() (net.Conn, error) {
	c, err := b.link.InProcessConn()
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.conns = append(b.conns, c)
	return &breakingConn{Conn: c, b: b}, nil
}

func (c *breakingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.reads++; c.reads <= 3 {
		return n, err
	}
	c.b.mu.Lock()
	c.b.reads++
	now := c.b.reads == c.b.at
	conns := slices.Clone(c.b.conns)
	c.b.mu.Unlock()
	if now {
		for _, o := range conns {
			_ = o.Close()
		}
		time.Sleep(time.Millisecond) // the other connections have noticed it before this one gets its answer
	}
	return n, err
}

// TestJoinWhileConnectionsBreak: the connections may break at any moment of Join, which goes on with new ones.
func TestJoinWhileConnectionsBreak(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		for _, control := range []bool{false, true} {
			at := 1
			for joinBroken(t, s, at, control) {
				at++
			}
			if at < 10 {
				t.Errorf("Join took %d answers, control: %v: too few to break anything", at, control)
			}
		}
	})
}

// joinBroken joins while the connections break at one of the server's answers. It returns false if Join needed fewer
// answers.
func joinBroken(t *testing.T, s *natstest.Server, at int, control bool) (broke bool) {
	b := &breakingDialer{link: s.Link(), at: at}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	cfg := Config{Cluster: "c", PID: "a", Mailbox: Mailbox{On: true}, NATS: append(natstest.FastOptions(), nats.InProcessServer(b))}
	if control {
		cfg.Control = cfg.NATS
	}
	n, err := Join(ctx, cfg)
	b.mu.Lock()
	broke, b.at = b.reads >= at, 0
	b.mu.Unlock()
	if err != nil {
		t.Errorf("Join, while the connections break at answer %d, control: %v: %v", at, control, err)
	} else if err := n.Leave(ctx); err != nil {
		t.Errorf("Leave after answer %d, control: %v: %v", at, control, err)
	}
	return broke
}
