//go:build unix

package tests

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// nemesisMemberEnv makes the test binary run as a member of the nemesis, and holds its nemesisMemberConfig.
const nemesisMemberEnv = "NATSFABRIC_NEMESIS_PROCESS"

// This file may not import nodetest, which has AsChild.
func init() {
	config := os.Getenv(nemesisMemberEnv)
	if config == "" {
		return
	}
	if err := runNemesisMember(config); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// A nemesisMemberConfig configures a member process.
type nemesisMemberConfig struct {
	PID   fabric.PID
	URL   string
	Peers []fabric.PID
	Lease time.Duration

	Consume  json.RawMessage `json:",omitempty"` // a consume.Config; without it the member consumes no stream
	LogLevel slog.Level      // of package consume
}

// A nemesisRecord is one thing that a member saw or did. Its times are from sharedClock.
type nemesisRecord struct {
	Kind       string // joined, event, term, believes, holds, sent, linked, lost, got, view, stats, or a kind of another workload
	At         int64  `json:",omitempty"` // in nanoseconds; believes, holds: before the check; term: after it
	Done       int64  `json:",omitempty"` // holds: after the check
	Run        string `json:",omitempty"` // of the process that sent, and what it sends
	PID        fabric.PID
	N          uint64            `json:",omitempty"` // of a message; linked: of the last of several; holds: the index
	OK         bool              `json:",omitempty"` // sent: answered
	Inc        uint64            `json:",omitempty"`
	Term       uint64            `json:",omitempty"`
	Token      uint64            `json:",omitempty"`
	Epoch      uint64            `json:",omitempty"`
	Views      map[string]uint64 `json:",omitempty"` // members and their incarnations
	Key        string            `json:",omitempty"` // of a message of the consume group, whose sequence is N
	Call       uint64            `json:",omitempty"` // numbers the handler calls of a process
	Text       string            `json:",omitempty"`
	Goroutines int               `json:",omitempty"`
	Files      int               `json:",omitempty"`
}

// A nemesisProcess is the member's side of the nemesis. It writes each record to stdout before it acts on
// the event, so that whatever was acknowledged is in the log.
type nemesisProcess struct {
	cfg      nemesisMemberConfig
	run      string // names the messages of this process
	reliable string // names those of mode Reliable
	node     *fabric.Node

	mu  sync.Mutex // guards out
	out *bufio.Writer
}

func (m *nemesisProcess) write(r nemesisRecord) {
	if r.PID == "" {
		r.PID = m.cfg.PID
	}
	text := must(json.Marshal(r))
	m.mu.Lock()
	defer m.mu.Unlock()
	m.out.Write(append(text, '\n'))
	if m.out.Flush() != nil {
		os.Exit(3) // the test is gone
	}
}

// nemesisWorkloads are further loops that each member runs until ctx ends. This file is also compiled
// against the previous release, so a workload that needs newer API is added from a file whose name does not
// begin with "crossrelease_".
var nemesisWorkloads []func(m *nemesisProcess, ctx context.Context)

// addNemesisWorkload must be called from the initializer of a package-level variable. An init function could be
// too late, because the member's process runs inside the init function of this file.
func addNemesisWorkload(run func(m *nemesisProcess, ctx context.Context)) bool {
	nemesisWorkloads = append(nemesisWorkloads, run)
	return true
}

func runNemesisMember(text string) error {
	run := strconv.FormatInt(sharedClock(), 36)
	m := &nemesisProcess{run: run, reliable: run + reliableSuffix, out: bufio.NewWriter(os.Stdout)}
	if err := json.Unmarshal([]byte(text), &m.cfg); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var err error
	m.node, err = fabric.Join(ctx, fabric.Config{
		Cluster: "t", PID: m.cfg.PID, URL: m.cfg.URL, Lease: m.cfg.Lease, OnUndeliverable: m.logUndeliverable,
	})
	if err != nil {
		return err
	}
	m.write(nemesisRecord{Kind: "joined", At: sharedClock(), Inc: m.node.Incarnation()})
	var wg sync.WaitGroup
	wg.Go(func() { m.logEvents(ctx) })
	wg.Go(func() { m.logViews(ctx) })
	wg.Go(func() { m.runElection(ctx) })
	wg.Go(func() { m.runGroup(ctx) })
	wg.Go(func() { m.receive(ctx) })
	wg.Go(func() { m.logResources(ctx) })
	if m.cfg.Consume != nil {
		wg.Go(func() { m.runConsumer(ctx) })
	}
	for _, workload := range nemesisWorkloads {
		wg.Go(func() { workload(m, ctx) })
	}
	for _, to := range m.cfg.Peers {
		if to != m.cfg.PID {
			wg.Go(func() { m.send(ctx, to) })
			wg.Go(func() { m.sendReliable(ctx, to) })
		}
	}
	select {
	case <-ctx.Done():
	case <-m.node.Context().Done():
		m.write(nemesisRecord{Kind: "event", Text: fmt.Sprint("the node ended: ", context.Cause(m.node.Context()))})
		stop()
	}
	wg.Wait()
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return withoutUnfinishedMessages(m.node.Leave(bounded))
}

// withoutUnfinishedMessages removes the count of unfinished messages from an error of Leave. Members
// stop while their peers are unreachable or stopping too, and the checker accounts for each message.
func withoutUnfinishedMessages(err error) error {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return err
	}
	return errors.Join(slices.DeleteFunc(slices.Clone(joined.Unwrap()), func(err error) bool {
		_, unfinished := errors.AsType[*fabric.DrainError](err)
		return unfinished
	})...)
}

func (m *nemesisProcess) logEvents(ctx context.Context) {
	for e, err := range m.node.Events(ctx) {
		if err != nil {
			return
		}
		m.write(nemesisRecord{Kind: "event", At: sharedClock(), Text: e.Kind.String()})
	}
}

// logViews writes the view whenever it changes.
func (m *nemesisProcess) logViews(ctx context.Context) {
	for range m.node.Changes(ctx) {
		v := m.node.View()
		r := nemesisRecord{Kind: "view", At: sharedClock(), Epoch: v.Epoch, Views: map[string]uint64{}}
		for _, member := range v.Members {
			r.Views[string(member.PID)] = member.Incarnation
		}
		m.write(r)
	}
}

// runElection leads for two seconds at a time, and logs each time that it finds its term valid.
func (m *nemesisProcess) runElection(ctx context.Context) {
	e, err := election.New(m.node, election.Config{Name: "x"})
	if err != nil {
		return
	}
	for ctx.Err() == nil {
		term, err := e.Campaign(ctx)
		if err != nil {
			nemesisSleep(ctx, 50*time.Millisecond)
			continue
		}
		if term.Valid() { // else it was over before we could act on it
			m.write(nemesisRecord{Kind: "term", At: sharedClock(), Term: term.Number(), Token: term.Token()})
		}
		for until := time.Now().Add(2 * time.Second); ; nemesisSleep(ctx, 20*time.Millisecond) {
			over := time.Now().After(until) || ctx.Err() != nil
			began := sharedClock()
			if !term.Valid() {
				break
			}
			m.write(nemesisRecord{Kind: "believes", At: began, Token: term.Token()}) // also after a pause
			if over {
				break
			}
		}
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		_ = term.Resign(bounded) // goes on in the background
		cancel()
	}
}

// runGroup joins a strict group, and logs the indices that it holds every 50 ms.
func (m *nemesisProcess) runGroup(ctx context.Context) {
	for ctx.Err() == nil {
		g, err := balance.Join(ctx, m.node, balance.Config{
			Group: nemesisGroup, Workers: nemesisWorkers, Mode: balance.StrictIndex,
			OnRevoke: func(context.Context, []int) {}, // the loop below checks each index itself
		})
		if err != nil {
			nemesisSleep(ctx, 50*time.Millisecond)
			continue
		}
		for ctx.Err() == nil && g.Context().Err() == nil {
			for i := range g.Share().Indices() {
				began := sharedClock()
				if token, err := g.Token(i); err == nil { // it is held at some moment of the call
					m.write(nemesisRecord{Kind: "holds", At: began, Done: sharedClock(), N: uint64(i), Token: token})
				}
			}
			nemesisSleep(ctx, 50*time.Millisecond)
		}
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		_ = g.Leave(bounded) // the node's Leave finishes it
		cancel()
	}
}

// send sends numbered messages of mode Fast to one peer: each fifth is a request, whose answer is
// the acknowledgement.
func (m *nemesisProcess) send(ctx context.Context, to fabric.PID) {
	for n := uint64(1); ctx.Err() == nil; n++ {
		data := []byte(m.run + " " + strconv.FormatUint(n, 10))
		if n%5 != 0 {
			_ = m.node.SendMsg(ctx, &fabric.Message{To: to, Data: data, Mode: fabric.Fast}) // refused or not: it is not acknowledged
		} else {
			try, cancel := context.WithTimeout(ctx, time.Second)
			_, err := m.node.Request(try, to, data)
			cancel()
			m.write(nemesisRecord{Kind: "sent", PID: to, Run: m.run, N: n, OK: err == nil})
			if err != nil {
				nemesisSleep(ctx, 50*time.Millisecond)
			}
		}
		nemesisSleep(ctx, 5*time.Millisecond)
	}
}

// reliableSuffix ends the Run of messages of mode Reliable. Their IDs begin after firstReliableID, so that
// they differ from the IDs of other messages.
const (
	reliableSuffix  = "-reliable"
	firstReliableID = uint64(1) << 62
)

// standardSuffix and firstStandardID are the same for the mode Standard.
const (
	standardSuffix  = "-standard"
	firstStandardID = uint64(1) << 61
)

// sendReliable sends numbered messages of mode Reliable to one peer, ten at a time. A number that
// was refused is used again: it was not sent.
func (m *nemesisProcess) sendReliable(ctx context.Context, to fabric.PID) {
	for n := uint64(1); ctx.Err() == nil; {
		data := []byte(m.reliable + " " + strconv.FormatUint(n, 10))
		msg := &fabric.Message{To: to, ID: firstReliableID + n, Data: data, Mode: fabric.Reliable}
		if err := m.node.SendMsg(ctx, msg); err != nil {
			nemesisSleep(ctx, 50*time.Millisecond)
			continue
		}
		if n++; n%10 == 0 {
			m.write(nemesisRecord{Kind: "linked", PID: to, Run: m.reliable, N: n - 1})
			nemesisSleep(ctx, 200*time.Millisecond)
		}
	}
}

// logUndeliverable writes down which Reliable and Standard messages may not have arrived.
func (m *nemesisProcess) logUndeliverable(u fabric.Undeliverable) {
	switch {
	case u.ID > firstReliableID:
		m.write(nemesisRecord{Kind: "lost", At: sharedClock(), PID: u.To, Run: m.reliable, N: u.ID - firstReliableID, Text: u.Err.Error()})
	case u.ID > firstStandardID:
		m.write(nemesisRecord{Kind: "told", PID: u.To, Run: m.run + standardSuffix, N: u.ID - firstStandardID, Text: u.Err.Error()})
	case u.ID == 0: // a broadcast that the sender no longer has
		m.write(nemesisRecord{Kind: "told", PID: u.To, Run: m.run + standardSuffix, Text: u.Err.Error()})
	}
}

func (m *nemesisProcess) receive(ctx context.Context) {
	for msg, err := range m.node.Messages(ctx) {
		if err != nil {
			return
		}
		run, text, _ := strings.Cut(string(msg.Data), " ")
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			m.write(nemesisRecord{Kind: "event", Text: "garbage: " + string(msg.Data)})
			continue
		}
		m.write(nemesisRecord{Kind: "got", At: sharedClock(), PID: msg.From, Run: run, N: n})
		if msg.IsRequest() {
			_ = msg.Reply(ctx, nil) // the sender logs that it got no reply
		}
	}
}

// logResources writes what the process uses.
func (m *nemesisProcess) logResources(ctx context.Context) {
	for ctx.Err() == nil {
		files, _ := os.ReadDir("/proc/self/fd") // without such a system, only the goroutines count
		m.write(nemesisRecord{Kind: "stats", At: sharedClock(), Goroutines: runtime.NumGoroutine(), Files: len(files)})
		nemesisSleep(ctx, 500*time.Millisecond)
	}
}

// nemesisSleep waits for d, and returns an error if ctx ends first. It stands in for pause.For,
// whose import path differs between releases.
func nemesisSleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
