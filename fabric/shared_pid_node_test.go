package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// largeSize is the size of a message that is sent in parts.
const largeSize = 300 << 10

// A route is one way in which data gets to the process b, which runs a recorder.
type route struct {
	name string
	size int
	send func(ctx context.Context, from *fabric.Node, data []byte) error
}

// routesToB returns each mode and size of a message, a broadcast, a request and a byte stream.
func routesToB() (routes []route) {
	for _, size := range []int{16, largeSize} {
		for _, to := range []fabric.PID{"b", fabric.Everyone} {
			for _, mode := range []fabric.Mode{fabric.Fast, fabric.Acked, fabric.Reliable, fabric.Durable} {
				send := func(ctx context.Context, from *fabric.Node, data []byte) error {
					return from.SendMsg(ctx, &fabric.Message{To: to, Mode: mode, Data: data})
				}
				routes = append(routes, route{fmt.Sprintf("%v to %s", mode, to), size, send})
			}
		}
		routes = append(routes, route{"request", size, requestFromB}, route{"stream", size, streamToB})
	}
	return routes
}

func (r route) String() string { return fmt.Sprintf("%s, %d bytes", r.name, r.size) }

// deliver sends data that begins with label and a line break.
func (r route) deliver(t *testing.T, from *fabric.Node, label string) {
	t.Helper()
	data := append([]byte(label+"\n"), make([]byte, r.size)...)
	if err := r.send(within(t, 10*time.Second), from, data); err != nil {
		t.Errorf("%v: %v", r, err)
	}
}

func requestFromB(ctx context.Context, from *fabric.Node, data []byte) error {
	reply, err := from.Request(ctx, "b", data)
	if err == nil && !bytes.Equal(reply.Data, data) {
		return errors.New("the reply differs from the request")
	}
	return err
}

func streamToB(ctx context.Context, from *fabric.Node, data []byte) error {
	stream, err := from.OpenStream(ctx, "b", "", int64(len(data)))
	if err != nil {
		return err
	}
	_, err = stream.Write(data)
	return errors.Join(err, stream.Close())
}

// A recorder notes the sender and the first line of each message and byte stream that a node gets.
// It replies to a request with the request's data.
type recorder struct {
	mu       sync.Mutex // guards received
	received []string
}

func record(t *testing.T, n *fabric.Node) *recorder {
	r := new(recorder)
	go n.Handle(t.Context(), 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
		r.add(m.From, m.Data)
		return m.Data, nil
	})
	go func() {
		for {
			stream, err := n.AcceptStream(t.Context())
			if err != nil {
				return
			}
			if data, err := io.ReadAll(stream); err == nil {
				r.add(stream.From, data)
			}
			stream.Close()
		}
	}()
	return r
}

func (r *recorder) add(from fabric.PID, data []byte) {
	label, _, _ := bytes.Cut(data, []byte("\n"))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.received = append(r.received, fmt.Sprintf("%s: %s", from, label))
}

func (r *recorder) hasReceived() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.received) > 0
}

// take waits for what is in flight, and returns what has arrived since its last call.
func (r *recorder) take() []string {
	time.Sleep(time.Second)
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	received := r.received
	r.received = nil
	return received
}

// allowOnlyPID restarts s with one user, whose permissions are for pid. It returns the login.
func allowOnlyPID(t *testing.T, s *natstest.Server, pid fabric.PID) func(*fabric.Config) {
	cfg := fabric.Config{Cluster: "c", PID: pid}
	allowed := natstest.Must(cfg.Permissions(fabric.Scope{Role: fabric.RoleAdmin}))(t).All()
	s.Tune(func(o *server.Options) {
		o.Users = []*server.User{{Username: "user", Password: "secret", Permissions: &server.Permissions{
			Publish:   &server.SubjectPermission{Allow: allowed.Publish},
			Subscribe: &server.SubjectPermission{Allow: allowed.Subscribe},
		}}}
	})
	s.Restart()
	return func(c *fabric.Config) { c.NATS = append(c.NATS, nats.UserInfo("user", "secret")) }
}

// A command inherits the PID of the member in whose pod it runs, and may be allowed no other.
func TestPassiveReachesTheHolderOfItsPID(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		login := allowOnlyPID(t, s, "b")
		b := join(t, s, "b", login, mailbox)
		atB := record(t, b)
		natstest.Must(b.JoinTopic(t.Context(), "news"))(t)
		command := join(t, s, "b", login, passive)

		publish := func(ctx context.Context, from *fabric.Node, data []byte) error {
			return from.Publish(ctx, "news", data)
		}
		gather := func(ctx context.Context, from *fabric.Node, data []byte) error {
			for _, err := range from.Gather(ctx, fabric.Query{}, data) {
				return err
			}
			return errors.New("nobody was asked")
		}
		for _, r := range append(routesToB(), route{"topic", 16, publish}, route{"gather", 16, gather}) {
			r.deliver(t, command, "hello")
			if got, want := atB.take(), []string{"b: hello"}; !slices.Equal(got, want) {
				t.Errorf("%v: received %q, want %q", r, got, want)
			}
		}
		if got := b.Stats().Invalid; got != 0 {
			t.Errorf("the member counts %d invalid messages, want 0", got)
		}
	})
}

// The broadcasts of both nodes have one subject, so they take turns in one cache of the receiver.
func TestOwnBroadcastsAreNotReceivedBesideACommand(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b")
		atB := record(t, b)
		command := join(t, s, "b", passive)

		// The first message is sent alone, and the others in a frame.
		const burst = 5
		for _, sender := range []*fabric.Node{b, b, command, command, b} {
			for range burst {
				natstest.Check(t, sender.Broadcast(t.Context(), nil))
			}
			want := 0
			if sender == command {
				want = burst
			}
			if got := len(atB.take()); got != want {
				t.Errorf("received %d broadcasts, want %d", got, want)
			}
		}
	})
}
