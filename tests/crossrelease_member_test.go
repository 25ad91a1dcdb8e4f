//go:build unix

package tests

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// controlledMemberEnv has the test binary be a puppet instead of running tests: a member that does
// what the test tells it. The files puppet_*test.go are compiled into the release before,
// too (see buildOld). So they use nothing else of this package, and of the libraries only
// what that release has.
const controlledMemberEnv = "NATSFABRIC_TEST_CONTROLLED_MEMBER"

func init() {
	if text := os.Getenv(controlledMemberEnv); text != "" {
		if err := runControlledMember(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// A controlledMemberConfig says who a puppet is.
type controlledMemberConfig struct {
	PID     fabric.PID
	URL     string
	Lease   time.Duration
	Mailbox bool
}

// A memberCommand is one thing that a puppet is to do. Each is a line of its input.
type memberCommand struct {
	Call int    // the answer has the same number
	Do   string // a key of puppetDeeds
	To   fabric.PID
	Name string // of an election, a group, a topic, a service or a stream
	Key  string // of what a leader or the holder of an index keeps
	Text string
	Size int // if not 0, what is sent is filled up to so many bytes
	N    int // indices that the member wants; the index to write under; answers to gather
	Mode fabric.Mode
	Ack  fabric.Ack
	// Peers of work: whom to send to.
	Peers []fabric.PID
}

// A memberReport is what a puppet says: the answer to an order, or what it received, with
// Call 0. Each is a line of its output.
type memberReport struct {
	Call           int               `json:",omitzero"`
	Err            string            `json:",omitzero"`
	Kind           string            `json:",omitzero"` // joined; message, stream: received; the others: see work
	From           fabric.PID        `json:",omitzero"`
	Mode           fabric.Mode       `json:",omitzero"`
	Text           string            `json:",omitzero"`
	List           []string          `json:",omitzero"`
	Number         uint64            `json:",omitzero"` // of a term or a message; joined: the incarnation
	Token          uint64            `json:",omitzero"`
	At             time.Time         `json:",omitzero"`
	OutcomeUnknown bool              `json:",omitzero"` // lost: it may have arrived
	Held           map[int]uint64    `json:",omitzero"` // indices and their tokens
	Incarnations   map[string]uint64 `json:",omitzero"` // members and their incarnations
}

// A controlledMember is one member that is told what to do.
type controlledMember struct {
	node *fabric.Node

	mu           sync.Mutex // guards the fields below, and stdout
	terms        map[string]*election.Term
	groups       map[string]*balance.Group
	stopWorkload func() // ends work, and waits for that
}

func (p *controlledMember) report(w memberReport) {
	text, err := json.Marshal(w)
	if err != nil {
		panic(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, err := os.Stdout.Write(append(text, '\n')); err != nil {
		os.Exit(3) // the test is gone
	}
}

func runControlledMember(text string) error {
	var cfg controlledMemberConfig
	if err := json.Unmarshal([]byte(text), &cfg); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Minute)
	defer cancel()
	p := &controlledMember{terms: map[string]*election.Term{}, groups: map[string]*balance.Group{}, stopWorkload: func() {}}
	var err error
	p.node, err = fabric.Join(ctx, fabric.Config{
		Cluster: "t", PID: cfg.PID, URL: cfg.URL, Lease: cfg.Lease, OnUndeliverable: p.reportUndeliverable,
		Mailbox: fabric.Mailbox{On: cfg.Mailbox, Attempts: 2, Backoff: time.Millisecond},
	})
	if err != nil {
		return err
	}
	p.report(memberReport{Kind: "joined", From: cfg.PID, Number: p.node.Incarnation()})
	go p.receive(ctx)
	go p.acceptStreams(ctx)
	commands := json.NewDecoder(bufio.NewReader(os.Stdin))
	for {
		var o memberCommand
		if err := commands.Decode(&o); errors.Is(err, io.EOF) {
			p.mu.Lock()
			stopWorkload := p.stopWorkload
			p.mu.Unlock()
			stopWorkload()
			return p.node.Drain(ctx) // the test wants no more
		} else if err != nil {
			return err
		}
		go func() {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			w, err := memberCommands[o.Do](ctx, p, o)
			if err != nil {
				w.Err = err.Error()
			}
			w.Call = o.Call
			p.report(w)
		}()
	}
}

// paddedPayload is what is sent for an order: its text, and after a line break bytes that
// compress badly.
func paddedPayload(text string, size int) []byte {
	data := []byte(text)
	if len(data) < size {
		data = append(data, '\n')
		random := rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%32d", size)))
		rest := make([]byte, max(0, size-len(data)))
		_, _ = random.Read(rest) // it never fails
		data = append(data, rest...)
	}
	return data
}

// payloadSummary stands for data in what puppets say: its first line, and of what is longer
// the size and a sum.
func payloadSummary(data []byte) string {
	first, _, more := strings.Cut(string(data), "\n")
	if !more {
		return first
	}
	return fmt.Sprintf("%s (%d bytes, %08x)", first, len(data), crc32.ChecksumIEEE(data))
}

// receive says what comes, and answers requests with the PID and what was asked. A
// message that begins with "refuse" fails.
func (p *controlledMember) receive(ctx context.Context) {
	for m, err := range p.node.Messages(ctx) {
		if err != nil {
			return
		}
		p.report(memberReport{Kind: "message", From: m.From, Mode: m.Mode, Text: payloadSummary(m.Data)})
		var refused error
		if strings.HasPrefix(string(m.Data), "refuse") {
			refused = errors.New("refused")
		}
		if m.IsRequest() {
			err = m.Reply(ctx, slices.Concat([]byte(p.node.PID()+" "), m.Data))
		}
		if err = errors.Join(err, m.Done(ctx, refused)); err != nil {
			fmt.Fprintln(os.Stderr, "receive:", err)
		}
	}
}

// acceptStreams reads streams to their end.
func (p *controlledMember) acceptStreams(ctx context.Context) {
	for {
		s, err := p.node.AcceptStream(ctx)
		if err != nil {
			return
		}
		data, err := io.ReadAll(s)
		w := memberReport{Kind: "stream", From: s.From, Text: s.Name + " " + payloadSummary(data)}
		if err = errors.Join(err, s.Close()); err != nil {
			w.Err = err.Error()
		}
		p.report(w)
	}
}
