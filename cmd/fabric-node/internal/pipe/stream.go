package pipe

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/consume"
)

// consumeConfig returns what a line asks of package consume.
func (p *piper) consumeConfig(o *order) (cfg consume.Config, err error) {
	cfg = consume.Config{
		Stream: o.Stream, Group: cmp.Or(o.Group, o.Stream), KeyToken: o.KeyToken, Workers: p.atOnce,
		Attempts: o.Attempts, DeadLetter: o.DeadLetter, Logger: p.app.Log,
	}
	if o.Workers != nil {
		if cfg.Workers = *o.Workers; cfg.Workers < 1 {
			return cfg, exit.Usagef("\"workers\": %d: it must be at least 1", cfg.Workers)
		}
	}
	if o.KeyToken < 0 || o.Attempts < 0 {
		return cfg, exit.Usagef("\"key_token\": %d, \"attempts\": %d: neither can be negative", o.KeyToken, o.Attempts)
	}
	if cfg.Start, err = consume.ParseStart(cmp.Or(o.From, "start")); err != nil {
		return cfg, exit.Usagef("\"from\": %w", err)
	}
	return cfg, nil
}

// consume makes the program a member of a group that handles a stream, until the program leaves it.
func (p *piper) consume(o *order) {
	cfg, err := p.consumeConfig(o)
	if err != nil {
		p.conclude(o, Result{}, err)
		return
	}
	p.later(o.role().lane(), o, p.app.Opts.Timeout+3*p.app.Opts.TTL, func(ctx context.Context) (Result, error) {
		return Result{}, p.act(ctx, o.role(), func(work context.Context, t *part) error {
			t.stream = cfg.Stream
			c, err := consume.Join(ctx, p.node, cfg)
			if errors.Is(err, consume.ErrNoStream) {
				return &exit.Error{Code: exit.NotFound, Err: err, Hint: "see: " + p.app.Target().NATS("stream ls")}
			}
			if err != nil {
				return err
			}
			close(t.begun)
			return c.Handle(work, func(ctx context.Context, m *consume.Message) error { return p.handle(ctx, t, m) })
		})
	})
}

// handle passes a message of a stream on to the program, and returns the program's answer. Nobody else gets the
// message's key before handle has returned. So it waits for the answer even if ctx ends, unless the message was skipped.
func (p *piper) handle(ctx context.Context, t *part, m *consume.Message) error {
	d := &debt{answer: opDone, settled: make(chan struct{})}
	if p.feed(ctx, t, m, d); d.re != 0 {
		p.awaitDone(ctx, t, d)
		switch {
		case d.done:
			return d.failure
		case d.crashed && !errors.Is(context.Cause(ctx), consume.ErrLost):
			return fmt.Errorf("the program has ended before it was done: %w", consume.ErrCrashed)
		}
	}
	// The program was told to end, or has left, or the lease is lost. That is no failure of the message, and ctx ends soon.
	<-ctx.Done()
	return context.Cause(ctx)
}

// feed writes m to the program, and gives d its number, unless the part must not get messages any more. One message after
// the other waits for room. Otherwise large ones would exceed maxUnread, and the program could not write its answers.
func (p *piper) feed(ctx context.Context, t *part, m *consume.Message, d *debt) {
	select {
	case p.feeding <- struct{}{}:
		defer func() { <-p.feeding }()
	case <-ctx.Done():
		return
	}
	_ = p.outlet.Await(ctx, cli.MaxBuffered) // run notices if the program no longer reads
	hold := p.hold()
	p.record(func(l *ledger) {
		if !t.resigned && hold != nil && hold.Left() > 0 && ctx.Err() == nil {
			l.lend(t.role, d, hold)
		}
	})
	if d.re != 0 {
		p.emit(StreamEvent{
			Type: "message", Re: d.re, Stream: t.stream, Group: t.name, Subject: m.Subject, Key: m.Key, Sequence: m.Sequence,
			Time: m.Time.UTC(), Attempt: m.Attempt, Token: m.Token, Header: m.Header, Payload: events.NewPayload(m.Data),
			SubjectBase64: base64IfBinary(m.Subject), KeyBase64: base64IfBinary(m.Key), HeaderBase64: headerBase64IfBinary(m.Header),
		})
	}
}

// base64IfBinary returns s in base64, or "" if s is UTF-8.
func base64IfBinary(s string) string {
	if utf8.ValidString(s) {
		return ""
	}
	return base64.StdEncoding.EncodeToString([]byte(s))
}

// headerBase64IfBinary returns header with its names and values in base64, or nil if all of them are UTF-8.
func headerBase64IfBinary(header map[string][]string) map[string][]string {
	binary := false
	for name, values := range header {
		binary = binary || !utf8.ValidString(name) || slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) })
	}
	if !binary {
		return nil
	}
	encoded := map[string][]string{}
	for name, values := range header {
		name = base64.StdEncoding.EncodeToString([]byte(name))
		for _, v := range values {
			encoded[name] = append(encoded[name], base64.StdEncoding.EncodeToString([]byte(v)))
		}
	}
	return encoded
}

// awaitDone returns when d is settled. If the program should give the message up before, awaitDone tells it so.
func (p *piper) awaitDone(ctx context.Context, t *part, d *debt) {
	select {
	case <-d.settled:
		return
	case <-ctx.Done():
	}
	ev := CancelEvent{Type: "cancel", Re: d.re, Reason: "leaving"}
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, consume.ErrSkipped): // the program may hang, and a person wants the key to go on
		ev.Reason = "skipped"
		p.forget(d)
	case errors.Is(cause, consume.ErrLost):
		p.mu.Lock()
		left, _ := p.book.left(t.role)
		p.mu.Unlock()
		ev.Reason, ev.WithinMS = "lost", new(max(left-process.KillTime, 0).Milliseconds())
	}
	p.emit(ev)
	defer time.AfterFunc(process.FirstReminder, func() {
		p.app.Log.Warn("waiting for the program to answer a message with done", "stream", t.stream, "re", d.re)
	}).Stop()
	<-d.settled
}

// done handles the program's verdict on a message of a stream, or on a durable message.
func (p *piper) done(o *order) {
	d, err := p.owed(o)
	if err != nil || d.message != nil {
		p.reply(o)
		return
	}
	// This happens before the next line is read, because the program may end right after this one.
	p.record(func(l *ledger) {
		if l.owed[o.Re] != d {
			return
		}
		if d.done = true; o.Error != "" {
			d.failure = errors.New(o.Error)
		}
		l.settle(o.Re)
	})
	p.conclude(o, Result{}, nil)
}
