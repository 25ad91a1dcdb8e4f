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

// controlledMemberEnv makes the test binary run as a controlledMember, and holds its configuration.
//
// The files crossrelease_*_test.go are also compiled into the test binary of the previous release: see
// crossReleaseOverlay. So they may use only API that it has, and must not declare a name that
// their tests already use.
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

// A controlledMemberConfig configures a controlledMember.
type controlledMemberConfig struct {
	PID     fabric.PID
	URL     string
	Lease   time.Duration
	Mailbox bool
}

// A memberCommand is one line of a controlled member's standard input.
type memberCommand struct {
	Call int    // the reply carries the same number
	Do   string // a key of memberCommands
	To   fabric.PID
	Name string // of an election, a group, a topic, a service or a stream
	Key  string // the key of a value that a leader or the holder of an index stores
	Text string
	Size int // if not 0, the payload is padded to this many bytes
	N    int // the indices to request, the index to write under, or the replies to gather
	Mode fabric.Mode
	Ack  fabric.Ack
	// Header is that of a message to send.
	Header map[string][]string
	// Peers are the members to which the workload sends messages.
	Peers []fabric.PID
}

// A memberReport is one line of a controlled member's standard output. It is either the reply to a command,
// or an event with Call 0.
type memberReport struct {
	Call           int               `json:",omitzero"`
	Err            string            `json:",omitzero"`
	Kind           string            `json:",omitzero"` // "joined", a received "message" or "stream", or an event of the workload
	From           fabric.PID        `json:",omitzero"`
	Mode           fabric.Mode       `json:",omitzero"`
	Text           string            `json:",omitzero"`
	List           []string          `json:",omitzero"`
	Number         uint64            `json:",omitzero"` // a term or message number; for "joined", the incarnation
	Token          uint64            `json:",omitzero"`
	At             time.Time         `json:",omitzero"`
	OutcomeUnknown bool              `json:",omitzero"` // for "lost": the message may have arrived
	Held           map[int]uint64    `json:",omitzero"` // tokens, by index
	Incarnations   map[string]uint64 `json:",omitzero"` // by PID

	Header map[string][]string `json:",omitzero"` // of a "message"
}

// A controlledMember is a member process that executes the commands on its standard input. A test drives it
// through a memberController.
type controlledMember struct {
	node *fabric.Node

	mu           sync.Mutex // guards the fields below, and stdout
	terms        map[string]*election.Term
	groups       map[string]*balance.Group
	stopWorkload func() // stops the workload and waits for it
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
			return p.node.Drain(ctx) // the test has no more commands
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

// paddedPayload returns text, padded to size with a newline and incompressible bytes.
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

// payloadSummary returns the first line of data. If there is more, it adds the size and a checksum.
func payloadSummary(data []byte) string {
	first, _, more := strings.Cut(string(data), "\n")
	if !more {
		return first
	}
	return fmt.Sprintf("%s (%d bytes, %08x)", first, len(data), crc32.ChecksumIEEE(data))
}

// receive reports each message, and replies to a request with the member's PID and the request's data. It
// fails a message that begins with "refuse".
func (p *controlledMember) receive(ctx context.Context) {
	for m, err := range p.node.Messages(ctx) {
		if err != nil {
			return
		}
		p.report(memberReport{Kind: "message", From: m.From, Mode: m.Mode, Text: payloadSummary(m.Data), Header: m.Header})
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

// acceptStreams reads each incoming stream to its end, and reports it.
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
