package election

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// attemptTimeout bounds one attempt to publish.
const attemptTimeout = 2 * time.Second

// Error codes of JetStream that a guarded write meets.
const (
	codeWrongLast = 10071 // the guard does not hold
	codeInProcess = 10158 // a message with the ID is in process
	codeInFlight  = 10164 // another write under the guard is in flight
)

// A fenceRecord is the record that a term writes to the fence's subject of a stream.
type fenceRecord struct {
	Election string     `json:"election"`
	PID      fabric.PID `json:"pid"`
	Term     uint64     `json:"term"`
	Token    uint64     `json:"token"`
	Nonce    string     `json:"nonce"`
}

// A StreamPublisher publishes to one stream as long as no later term has fenced it. It
// is safe for concurrent use.
type StreamPublisher struct {
	js              jetstream.JetStream
	term            *Term
	stream          jetstream.Stream
	name            string
	fenceSubject    string        // of the fence
	duplicateWindow time.Duration // in which the stream recognises a duplicate
	serial          bool          // one write at a time
	writeSem        chan struct{} // capacity 1: full means that somebody writes, if serial

	mu       sync.Mutex // guards the fields below
	fenceSeq uint64     // sequence of our fence
	subjects []string   // of the stream, as far as we know
}

// FenceStream fences a stream of the caller for the term: it stores a record with the term's token
// under subject, unless there is a record with a higher token. The subject must be one of the
// stream's, and must be used for nothing else. From then on the server refuses every message from
// the publishers of earlier terms. It does so as part of the publish, without another round trip.
// So a new leader calls FenceStream before it reads what the leader before it has written.
//
// The error wraps [ErrFenced] if a later term has fenced the stream, or if this term has ended. The
// stream must have the retention policy Limits. It must not be a mirror, and must not rename
// subjects. Nothing else may write or delete the fence's records. If limits remove the last record,
// the publisher writes another one as soon as the server refuses a message.
//
// Make the connection of js with [nats.ReconnectBufSize](-1). The publisher sends nothing while the
// connection is broken. But if the connection breaks just when the publisher repeats a message,
// that message would wait in the reconnect buffer. After an outage longer than the stream's
// Duplicates, it could be stored a second time. Publish has then returned an error that wraps
// [ErrUnknown].
func FenceStream(ctx context.Context, js jetstream.JetStream, term *Term, stream, subject string) (*StreamPublisher, error) {
	p := &StreamPublisher{js: js, term: term, name: stream, fenceSubject: subject, writeSem: make(chan struct{}, 1)}
	err := p.checkStream(ctx)
	if err == nil {
		err = p.writeFence(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("election %s: fence %s of stream %s: %w", term.e.cfg.Name, subject, stream, err)
	}
	return p, nil
}

// checkStream checks that the stream can be fenced.
func (p *StreamPublisher) checkStream(ctx context.Context) error {
	if p.fenceSubject == "" || strings.ContainsAny(p.fenceSubject, "*> \t\r\n") {
		return &ConfigError{"subject", "a fence has one subject without wildcards"}
	}
	s, err := p.js.Stream(ctx, p.name)
	if err != nil {
		return err
	}
	p.stream = s
	cfg := s.CachedInfo().Config
	switch {
	case cfg.Retention != jetstream.LimitsPolicy:
		return &ConfigError{"stream", "its consumers remove messages, and so the fence"}
	case cfg.Mirror != nil:
		return &ConfigError{"stream", "it is a mirror"}
	case cfg.SubjectTransform != nil:
		return &ConfigError{"stream", "it renames subjects, and so the fence's"}
	}
	p.duplicateWindow, p.serial, p.subjects = cfg.Duplicates, cfg.Replicas > 1, cfg.Subjects
	return checkSubject(p.fenceSubject, p.subjects)
}

// writeFence stores our fence over the existing one. Then it makes sure that the term still holds,
// because every later leader stores its fence over ours.
func (p *StreamPublisher) writeFence(ctx context.Context) error {
	t := p.term
	r := fenceRecord{Election: t.e.cfg.Name, PID: t.e.node.PID(), Term: t.Number(), Token: t.Token(), Nonce: nuid.Next()}
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	for n := 0; ; n++ {
		last, rev, err := p.readFence(ctx)
		switch {
		case err != nil:
		case last.Token > r.Token:
			return ErrFenced
		case last.Nonce == r.Nonce:
			if err = p.confirmTerm(ctx); err == nil {
				p.advanceFenceSeq(rev)
			}
			return err
		default:
			m := &nats.Msg{Subject: p.fenceSubject, Data: data, Header: nats.Header{}}
			// The next round reads the outcome: either our record is the last one, or another came.
			_, _, err = p.sendGuarded(ctx, m, rev)
		}
		if api, ok := errors.AsType[*jetstream.APIError](err); ok && api.ErrorCode != codeWrongLast && api.ErrorCode != codeInFlight {
			return err
		}
		if errors.Is(err, ErrForeign) || isPermanentSendError(err) {
			return err
		}
		if errors.Is(err, jetstream.ErrNoStreamResponse) {
			if lost := p.checkStreamGone(ctx, n, p.fenceSubject); lost != nil {
				return lost
			}
		}
		if err != nil {
			if waitErr := pause.Backoff(ctx, n); waitErr != nil {
				return errors.Join(waitErr, err)
			}
		}
	}
}

// confirmTerm returns nil if the term holds now. If the term is suspended, hold may wait until it resumes.
func (p *StreamPublisher) confirmTerm(ctx context.Context) error {
	err := p.term.grant.Confirm(ctx)
	if err != nil && p.term.grant.Context().Err() != nil {
		return fmt.Errorf("%w: %w", ErrFenced, err)
	}
	return err
}

// readFence reads the newest record of the fence. If there is none, rev is 0.
func (p *StreamPublisher) readFence(ctx context.Context) (r fenceRecord, rev uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	m, err := p.stream.GetLastMsgForSubject(ctx, p.fenceSubject)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return r, 0, nil
	}
	if err != nil {
		return r, 0, err
	}
	if err := json.Unmarshal(m.Data, &r); err != nil || r.Election != p.term.e.cfg.Name || r.Token == 0 {
		return r, 0, fmt.Errorf("%w: message %d under %s", ErrForeign, m.Sequence, p.fenceSubject)
	}
	return r, m.Sequence, nil
}

// sendGuarded tries once to store m, on condition that the fence's sequence is rev. It reports whether m
// may have been sent.
func (p *StreamPublisher) sendGuarded(ctx context.Context, m *nats.Msg, rev uint64) (ack *jetstream.PubAck, sent bool, err error) {
	if err := p.checkConnected(ctx); err != nil {
		return nil, false, err
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	m.Header.Set("Nats-Expected-Stream", p.name)
	m.Header.Set("Nats-Expected-Last-Subject-Sequence", strconv.FormatUint(rev, 10))
	if m.Subject != p.fenceSubject {
		m.Header.Set("Nats-Expected-Last-Subject-Sequence-Subject", p.fenceSubject)
	}
	ack, err = p.js.PublishMsg(ctx, m, jetstream.WithRetryAttempts(0))
	return ack, !isUnsent(err), err
}

func (p *StreamPublisher) advanceFenceSeq(rev uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fenceSeq = max(p.fenceSeq, rev)
}

func (p *StreamPublisher) currentFenceSeq() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.fenceSeq
}

// Publish stores data under subject, which must be one of the stream's. If a later term has fenced
// the stream, the error wraps [ErrFenced].
//
// Publish tries again until it knows the outcome, as long as ctx allows and the stream would
// recognise the message as a duplicate. After that, the error wraps [ErrUnknown]. If an error does
// not wrap ErrUnknown, nothing was stored.
//
// Publish fails at once in two cases. A subject that is not the stream's is refused with a
// [*ConfigError]. If the connection will never send the message, because the message is too large
// or the connection is closed, the error wraps the one of nats.go.
func (p *StreamPublisher) Publish(ctx context.Context, subject string, data []byte) (*jetstream.PubAck, error) {
	return p.PublishMsg(ctx, &nats.Msg{Subject: subject, Data: data})
}

// PublishMsg is Publish for a message with headers. It keeps a Nats-Msg-Id, and adds one if there
// is none. It refuses two kinds of headers with a [*ConfigError]: those that begin with
// Nats-Expected-, because the publisher sets them itself, and Nats-Rollup, because it would remove
// the fence.
//
// On a stream with several replicas, messages are stored one after the other, because the server
// admits only one guarded message at a time. On a stream with one replica, they are stored
// concurrently.
func (p *StreamPublisher) PublishMsg(ctx context.Context, msg *nats.Msg) (*jetstream.PubAck, error) {
	ack, err := p.publish(ctx, msg)
	if err != nil {
		return nil, fmt.Errorf("election %s: publish to %s: %w", p.term.e.cfg.Name, msg.Subject, err)
	}
	return ack, nil
}

func (p *StreamPublisher) publish(ctx context.Context, msg *nats.Msg) (*jetstream.PubAck, error) {
	if err := p.validate(ctx, msg); err != nil {
		return nil, err
	}
	m := &nats.Msg{Subject: msg.Subject, Data: msg.Data, Header: nats.Header{}}
	maps.Copy(m.Header, msg.Header)
	if m.Header.Get("Nats-Msg-Id") == "" {
		m.Header.Set("Nats-Msg-Id", nuid.Next())
	}
	if p.serial {
		select {
		case p.writeSem <- struct{}{}:
			defer func() { <-p.writeSem }()
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	var began time.Time // when the first attempt began that may have been stored
	maybeStored := false
	for n := 0; ; n++ {
		if p.term.grant.Released() {
			return nil, wrapUnknown(ErrFenced, maybeStored)
		}
		if !maybeStored {
			began = time.Now()
		}
		rev := p.currentFenceSeq()
		ack, sent, err := p.sendGuarded(ctx, m, rev)
		if err == nil {
			return ack, nil
		}
		api, definite := errors.AsType[*jetstream.APIError](err)
		switch {
		case isPermanentSendError(err), !sent && ctx.Err() != nil:
			return nil, wrapUnknown(err, maybeStored || sent)
		case !sent: // the connection may be back soon
		case errors.Is(err, jetstream.ErrNoStreamResponse): // nobody received the message
			if lost := p.checkStreamGone(ctx, n, m.Subject); lost != nil {
				return nil, wrapUnknown(lost, maybeStored)
			}
		case !definite:
			maybeStored = true
		case api.ErrorCode == codeWrongLast:
			err = p.handleGuardFailure(ctx, rev)
			if errors.Is(err, ErrFenced) || errors.Is(err, ErrForeign) {
				return nil, wrapUnknown(err, maybeStored)
			}
		case api.ErrorCode != codeInFlight && api.ErrorCode != codeInProcess:
			return nil, wrapUnknown(err, maybeStored)
		}
		if maybeStored && time.Since(began)+attemptTimeout > p.duplicateWindow {
			return nil, wrapUnknown(err, maybeStored) // a repetition could be stored twice
		}
		if waitErr := pause.Backoff(ctx, n); waitErr != nil {
			return nil, wrapUnknown(errors.Join(waitErr, err), maybeStored)
		}
	}
}

// handleGuardFailure finds out why the server refused a write that was guarded by rev.
func (p *StreamPublisher) handleGuardFailure(ctx context.Context, rev uint64) error {
	r, last, err := p.readFence(ctx)
	switch {
	case err != nil:
		return err
	case r.Token > p.term.Token():
		return ErrFenced
	case r.Token == p.term.Token() && last >= rev: // the same term has fenced it again
		if err = p.confirmTerm(ctx); err == nil {
			p.advanceFenceSeq(last)
		}
		return err
	case last < rev && last != 0:
		return nil // the server that answered is behind
	}
	return p.writeFence(ctx) // the fence was removed
}
