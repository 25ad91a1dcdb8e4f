package mail

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

var (
	// ErrNoStream: the stream does not exist, and the caller did not ask to create it.
	ErrNoStream = errors.New("no mail stream")
	// ErrFull: the stream is full, and has not stored the message.
	ErrFull = errors.New("no room in the mail stream")
	// ErrOnHold: the stream is [OnHold], and has not stored the message.
	ErrOnHold = errors.New("the server's disk is nearly full, so it refuses durable messages until space is freed")
	// ErrTooLarge: the message exceeds the stream's size limit, and was not stored.
	ErrTooLarge = errors.New("larger than the mail stream takes")
	// ErrBusy: the message was not stored, and a retry may succeed.
	ErrBusy = errors.New("the mail stream is busy")
	// ErrForeign: the reply is not from JetStream, or is about another stream.
	ErrForeign = errors.New("answered by something else")
	// ErrTooManyMailboxes: the stream has reached its limit for consumers.
	ErrTooManyMailboxes = errors.New("too many mailboxes: delete unused ones, or repair the fabric to raise the limit")
)

// A ConfigError names a setting of an existing stream that a fabric cannot use.
type ConfigError struct {
	Stream, Field string
	Want, Got     any
}

func (e *ConfigError) Error() string {
	return fmt.Sprintf("stream %s: %s is %v, want %v", e.Stream, e.Field, e.Got, e.Want)
}

// tooManyRequests is the status with which a server asks the caller to try again later.
const tooManyRequests = 429

// isPermanent reports whether a retry cannot help.
func isPermanent(err error) bool {
	if errors.Is(err, ErrNoStream) || errors.Is(err, ErrInUse) || errors.Is(err, ErrNoDeadLetter) ||
		errors.Is(err, kv.ErrNoJetStream) || errors.Is(err, nats.ErrConnectionClosed) {
		return true
	}
	if kv.IsServerOffline(err) {
		return false
	}

	_, config := errors.AsType[*ConfigError](err)
	_, permission := errors.AsType[*kv.PermissionError](err)
	_, limit := errors.AsType[*kv.RefusedError](err)
	_, spelling := errors.AsType[*kv.CaseError](err)
	if config || permission || limit || spelling {
		return true // an operator must change something first
	}

	// A status of 4xx blames the request, unless it only asks the caller to slow down.
	e, ok := errors.AsType[*jetstream.APIError](err)
	if ok && e.Code/100 == 4 && e.Code != tooManyRequests {
		return true
	}
	// These have the status 500, although they too refuse the settings of a stream.
	return jsapi.HasCode(err, jsapi.InvalidConfig, jsapi.ReplicasAlone, jsapi.NoStorage)
}

// classify wraps an error of nats.go with the matching error of this package.
func classify(err error) error {
	switch {
	case errors.Is(err, jetstream.ErrJetStreamNotEnabled), errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount):
		return fmt.Errorf("%w: %w", kv.ErrNoJetStream, err)
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return fmt.Errorf("%w: %w", ErrNoStream, err)
	}
	if jsapi.HasCode(err, jetstream.JSErrCodeMaximumConsumersLimit) {
		return fmt.Errorf("%w: %w", ErrTooManyMailboxes, err)
	}
	return err
}

// Ack parses JetStream's reply to a publish to the mail stream. If it returns nil, the message is stored,
// by this publish or by an earlier one with the same ID.
func (s *Store) Ack(data []byte) error { return readAck(s.mailName(), data) }

func readAck(stream string, data []byte) error {
	// Fast path for the usual reply: parsing JSON would take as long as all other work for a message.
	if seq, ok := bytes.CutPrefix(data, []byte(`{"stream":"`+stream+`","seq":`)); ok {
		digits, end := bytes.CutSuffix(seq, []byte("}"))
		if n, err := strconv.ParseUint(string(digits), 10, 64); end && err == nil && n > 0 && digits[0] != '0' {
			return nil
		}
	}
	var ack struct {
		Stream string `json:"stream"`
		Seq    uint64 `json:"seq"`
	}
	err := jsapi.Decode(data, &ack)
	refusal, refused := errors.AsType[*jetstream.APIError](err)
	if err != nil && !refused {
		return fmt.Errorf("%w: %w", ErrForeign, err)
	}

	switch {
	case refused && (ack.Stream == stream || ack.Stream == ""):
		return classifyRefusal(refusal)
	case refused, ack.Stream != stream, ack.Seq == 0:
		return fmt.Errorf("%w: stream %q", ErrForeign, ack.Stream)
	}
	return nil
}

// classifyRefusal wraps a JetStream error with the matching error of this package.
func classifyRefusal(e *jetstream.APIError) error {
	switch e.ErrorCode {
	case jsapi.StoreFailed, jsapi.ServerFull, jsapi.NoStorage:
		return fmt.Errorf("%w: %w", ErrFull, e)
	case jetstream.JSErrCodeStreamMessageExceedsMaximum:
		return fmt.Errorf("%w: %w", ErrTooLarge, e)
	case jsapi.DuplicateInFlight, jsapi.Unavailable:
		return fmt.Errorf("%w: %w", ErrBusy, e)
	}
	if e.Code == 503 || e.Code == tooManyRequests {
		return fmt.Errorf("%w: %w", ErrBusy, e)
	}
	return e
}
