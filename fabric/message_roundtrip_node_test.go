package fabric_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// roundTripPayload is the max_payload of the round trip test. It is small, so that messages in
// parts are cheap.
const roundTripPayload = 32 << 10

// A messagePath is one way from node a to a handler.
type messagePath struct {
	name string
	// send returns the reply, or nil if the path has none.
	send func(ctx context.Context, a *fabric.Node, m *fabric.Message) (*fabric.Message, error)
	// anyKey is set if the path takes header keys that nats.go does not write.
	anyKey bool
	// anySize is set if the path takes data that exceeds max_payload.
	anySize bool
}

func messagePaths() []messagePath {
	var paths []messagePath
	for _, to := range []fabric.PID{"a", "b", fabric.Everyone} {
		for _, how := range []fabric.Message{
			{Mode: fabric.Fast}, {Mode: fabric.Reliable}, {Mode: fabric.Durable},
			{Mode: fabric.Acked, Ack: fabric.Accepted}, {Mode: fabric.Acked, Ack: fabric.Handled},
		} {
			paths = append(paths, messagePath{
				name:    fmt.Sprintf("%v (%v) to %s", how.Mode, how.Ack, to),
				anyKey:  how.Mode == fabric.Reliable || to == "a" && how.Mode != fabric.Durable,
				anySize: how.Mode != fabric.Durable,
				send: func(ctx context.Context, a *fabric.Node, m *fabric.Message) (*fabric.Message, error) {
					m.To, m.Mode, m.Ack = to, how.Mode, how.Ack
					return nil, a.SendMsg(ctx, m)
				},
			})
		}
	}
	for _, to := range []fabric.PID{"a", "b"} {
		paths = append(paths, messagePath{
			name: "request to " + string(to), anyKey: to == "a", anySize: true,
			send: func(ctx context.Context, a *fabric.Node, m *fabric.Message) (*fabric.Message, error) {
				m.To = to
				return a.RequestMsg(ctx, m)
			},
		})
	}
	return append(paths,
		messagePath{name: "topic", send: func(ctx context.Context, a *fabric.Node, m *fabric.Message) (*fabric.Message, error) {
			m.Topic = "news"
			return nil, a.SendMsg(ctx, m)
		}},
		messagePath{name: "service", send: func(ctx context.Context, a *fabric.Node, m *fabric.Message) (*fabric.Message, error) {
			return a.AnycastMsg(ctx, "stock", m)
		}},
		messagePath{name: "gather", send: func(ctx context.Context, a *fabric.Node, m *fabric.Message) (*fabric.Message, error) {
			m.ID = 0 // a query has no ID
			for reply, err := range a.Gather(ctx, fabric.Query{Type: m.Type, Header: m.Header}, m.Data) {
				return reply, err
			}
			return nil, errors.New("no result")
		}},
	)
}

// A randomMessage is a message, and what may be wrong with it.
type randomMessage struct {
	fabric.Message
	invalid     bool // no path may accept it
	unusualKey  bool // it has a key that nats.go does not write
	largeHeader bool
}

// minChosenID separates the IDs that the test chooses from those that a node assigns.
const minChosenID = 1 << 32

func pickOne[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func randomType(rng *rand.Rand) string {
	return pickOne(rng, "", "", "T", "0", "TooLarge", "0123456789abcdeF")
}

// randomData is mostly small. Other sizes are at the limits of a batch, a part and a publish.
func randomData(rng *rand.Rand) []byte {
	size := rng.IntN(3) * rng.IntN(100)
	if rng.IntN(4) == 0 {
		size = pickOne(rng, 4<<10, 12<<10, roundTripPayload*3/4, roundTripPayload, 3*roundTripPayload) + 20 - rng.IntN(100)
	}
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(rng.Uint32())}).Read(data)
	return data
}

func newRandomMessage(rng *rand.Rand) *randomMessage {
	m := &randomMessage{Type: randomType(rng), Data: randomData(rng)}
	if rng.IntN(5) == 0 {
		m.ID = minChosenID + rng.Uint64N(math.MaxUint64-minChosenID)
	}
	if rng.IntN(4) > 0 {
		m.Header = nats.Header{}
		for range rng.IntN(3) {
			var values []string
			for range rng.IntN(3) {
				values = append(values, pickOne(rng, "v", "w", "a: b", "", " v\t", "a\r\nb", "\n", "\x00\xff", "é", "Nats-Msg-Id: 1"))
			}
			m.Header[pickOne(rng, "K", "k", "traceparent", "X-Nats-Msg-Id", "!~")] = values
		}
	}

	switch rng.IntN(30) {
	case 0:
		m.Type, m.invalid = pickOne(rng, "a.b", "é", "0123456789abcdeFg"), true
	case 1:
		m.Header, m.invalid = nats.Header{pickOne(rng, "", "a b", "a:b", "é", "status", "Nats-Trace-Dest", "fab-x"): {"v"}}, true
	case 2, 3:
		m.Header, m.unusualKey = nats.Header{pickOne(rng, "app/tenant", "a=b", `"`): {"v"}}, true
	case 4:
		m.Header = nats.Header{"Many": slices.Repeat([]string{"v"}, 120+rng.IntN(20))}
	case 5, 6:
		size := pickOne(rng, 12<<10, roundTripPayload*3/4, roundTripPayload) - rng.IntN(30)
		m.Header, m.largeHeader = nats.Header{"Long": {strings.Repeat("v", size)}}, true
	}
	return m
}

// mayRefuse reports whether the documentation allows the path to refuse m with err.
func (p messagePath) mayRefuse(m *randomMessage, err error) bool {
	if _, ok := errors.AsType[*fabric.NameError](err); ok {
		return m.invalid || m.unusualKey && !p.anyKey
	}
	fillsPublish := len(m.Data) > roundTripPayload-2<<10
	return errors.Is(err, fabric.ErrTooLarge) && (m.largeHeader || fillsPublish && !p.anySize)
}

// messageContent describes all that must arrive of m. It ignores the white space in header values,
// which may change.
func messageContent(m *fabric.Message) string {
	var b strings.Builder
	fmt.Fprintf(&b, "type %q, %d bytes with sum %x", m.Type, len(m.Data), crc32.ChecksumIEEE(m.Data))
	if m.ID >= minChosenID {
		fmt.Fprintf(&b, ", ID %d", m.ID)
	}
	for _, key := range slices.Sorted(maps.Keys(m.Header)) {
		for _, value := range m.Header[key] {
			value = strings.Join(strings.Fields(value), " ")
			fmt.Fprintf(&b, ", %s: %.20q (%d)", key, value, len(value))
		}
	}
	return b.String()
}

// replyFor returns the reply to a request with that content.
func replyFor(content string) *fabric.Message {
	rng := rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE([]byte(content))), 0))
	return &fabric.Message{Type: randomType(rng), Data: randomData(rng)}
}

// A messageLedger counts, by content, how many more messages were accepted than have arrived.
type messageLedger struct {
	mu      sync.Mutex
	pending map[string]int
}

func (l *messageLedger) add(content string, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pending[content] += n
	if l.pending[content] == 0 {
		delete(l.pending, content)
	}
}

func (l *messageLedger) handle(ctx context.Context, m *fabric.Message) ([]byte, error) {
	content := messageContent(m)
	l.add(content, -1)
	if m.IsRequest() {
		return nil, m.ReplyMsg(ctx, replyFor(content))
	}
	return nil, nil
}

// takeDifferences returns and forgets what has not arrived exactly once.
func (l *messageLedger) takeDifferences() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer clear(l.pending)
	return maps.Clone(l.pending)
}

// sendAndCheck sends m on the path, and checks the error and the reply.
func (p messagePath) sendAndCheck(t *testing.T, a *fabric.Node, m *randomMessage, ledger *messageLedger) {
	reply, err := p.send(within(t, time.Minute), a, &m.Message)
	content := messageContent(&m.Message)
	if err != nil {
		if !p.mayRefuse(m, err) {
			t.Errorf("%s: %s: %v", p.name, content, err)
		}
		return
	}
	if m.invalid {
		t.Errorf("%s: %s is accepted, want a NameError", p.name, content)
	}
	ledger.add(content, 1)
	if reply != nil {
		reply.ID = 0
		if got, want := messageContent(reply), messageContent(replyFor(content)); got != want {
			t.Errorf("%s: %s: the reply has %s, want %s", p.name, content, got, want)
		}
	}
}

// TestAcceptedMessagesArriveEqual sends random messages on every path. Each is refused at the call,
// for a documented reason, or arrives once and equal, and so does its reply. In fake time,
// concurrent messages are a burst, so most of them are queued or batched.
func TestAcceptedMessagesArriveEqual(t *testing.T) {
	natstest.Medium(t)
	seeds := 2
	if !natstest.Quick() {
		seeds = 30
	}
	for seed := range uint64(seeds) {
		natstest.RunBubble(t, fmt.Sprint("seed=", seed), func(t *testing.T, s *natstest.Server) {
			s.Tune(func(o *server.Options) { o.MaxPayload = roundTripPayload })
			s.Restart()
			a, b := join(t, s, "a", mailbox), join(t, s, "b", mailbox)
			ledger := &messageLedger{pending: map[string]int{}}
			ctx := t.Context()
			go func() { _ = a.Handle(ctx, 4, ledger.handle) }()
			go func() { _ = b.Handle(ctx, 4, ledger.handle) }()
			go func() { _ = b.Serve(ctx, "stock", 4, ledger.handle) }()
			natstest.Must(b.JoinTopic(ctx, "news"))(t)
			time.Sleep(time.Second)

			rng := rand.New(rand.NewPCG(seed, 0))
			for _, path := range messagePaths() {
				var wg sync.WaitGroup
				for range 60 {
					m := newRandomMessage(rng)
					wg.Go(func() { path.sendAndCheck(t, a, m, ledger) })
				}
				wg.Wait()
				if err := a.Flush(within(t, time.Minute)); err != nil {
					t.Fatalf("%s: accepted messages fail later: %v", path.name, err)
				}

				time.Sleep(100 * time.Millisecond)
				for content, missing := range ledger.takeDifferences() {
					t.Errorf("%s: %s: accepted minus arrived is %d, want 0", path.name, content, missing)
				}
			}
			if invalid := cmp.Or(a.Stats().Invalid, b.Stats().Invalid); invalid != 0 {
				t.Errorf("a node has dropped %d invalid messages, want 0", invalid)
			}
		})
	}
}
