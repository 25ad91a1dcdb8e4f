package outage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/errdefs"
)

func TestExplain(t *testing.T) {
	timeout := fmt.Errorf("read: %w", context.DeadlineExceeded)
	for _, tt := range []struct {
		name             string
		err              error
		reconnected      bool
		effects          []Effect // of nested calls, the innermost first
		wrapped, retries bool
	}{
		{name: "read", err: timeout, effects: []Effect{NoEffect}, wrapped: true, retries: true},
		{name: "write", err: timeout, effects: []Effect{EffectIfSent}, wrapped: true},
		{name: "read after a write", err: timeout, effects: []Effect{NoEffect, EffectIfSent}, wrapped: true},
		{name: "after the outage", err: timeout, effects: []Effect{NoEffect}, reconnected: true},
		{name: "sentinel", err: context.DeadlineExceeded, effects: []Effect{NoEffect}},
		{name: "canceled", err: fmt.Errorf("read: %w", context.Canceled), effects: []Effect{NoEffect}},
		{name: "unrelated", err: errors.New("bad name"), effects: []Effect{NoEffect}},
	} {
		m := NewMonitor(t.Context(), slog.New(slog.DiscardHandler))
		var calls []Call
		for _, effect := range tt.effects {
			calls = append(calls, m.Begin(t.Context(), effect))
		}
		m.Disconnected()
		if tt.reconnected {
			m.Reconnected()
		}

		err := tt.err
		for _, call := range calls {
			call.Explain(&err)
		}
		wrapped, retries := err != tt.err, errors.Is(err, errdefs.ErrDisconnected)
		if wrapped != tt.wrapped || retries != tt.retries || !errors.Is(err, tt.err) {
			t.Errorf("%s: %q is wrapped: %t, and matches ErrDisconnected: %t; want %t, %t", tt.name, err, wrapped, retries, tt.wrapped, tt.retries)
		}
	}
}

func TestExplainLeavesCauseUnchanged(t *testing.T) {
	for _, effect := range []Effect{NoEffect, PossibleEffect} {
		ctx, cancel := context.WithCancelCause(t.Context())
		call := NewMonitor(t.Context(), slog.New(slog.DiscardHandler)).Begin(ctx, effect)
		want := effect != NoEffect
		other := &Error{Err: context.DeadlineExceeded, noEffect: want}
		cancel(other)

		err := fmt.Errorf("call: %w", context.Cause(ctx))
		call.Explain(&err)
		if got := errors.Is(other, errdefs.ErrDisconnected); got != want {
			t.Errorf("effect %d: the other call's error matches ErrDisconnected: %t, want %t", effect, got, want)
		}
	}
}

func TestExplainClosed(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	connClosed := fmt.Errorf("read: %w", nats.ErrConnectionClosed)
	for _, tt := range []struct {
		name   string
		ctx    context.Context
		closed bool
		err    error
		want   string // the text, if the error is converted
	}{
		{"refused while leaving", t.Context(), false, fmt.Errorf("join: %w", lease.ErrLeft), "join: fabric: node closed"},
		{"closed connection", t.Context(), true, connClosed, "read: fabric: node closed"},
		{"closed connection and ended context", ended, true, connClosed, "read: fabric: node closed"},
		{"internal context", t.Context(), true, context.Canceled, "context canceled: fabric: node closed"},
		{"caller's context", ended, true, context.Canceled, ""},
		{"already converted", t.Context(), true, errdefs.ErrClosed, ""},
		{"connection closed without Leave", t.Context(), false, connClosed, ""},
		{"success", t.Context(), true, nil, ""},
	} {
		m := NewMonitor(t.Context(), slog.New(slog.DiscardHandler))
		call := m.Begin(tt.ctx, NoEffect)
		if tt.closed {
			m.Close()
		}

		err := tt.err
		call.Explain(&err)
		switch {
		case tt.want == "" && err != tt.err:
			t.Errorf("%s: got %q, want %v unchanged", tt.name, err, tt.err)
		case tt.want != "" && (err.Error() != tt.want || !errors.Is(err, errdefs.ErrClosed) || !errors.Is(err, tt.err)):
			t.Errorf("%s: got %q, want %q, which matches ErrClosed and %q", tt.name, err, tt.want, tt.err)
		}
	}
}
