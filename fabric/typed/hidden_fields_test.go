package typed_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

type money struct{ cents int }

// A recordingSender keeps the data of the messages that it is given.
type recordingSender struct {
	typed.Sender
	sent []string
}

func (s *recordingSender) SendMsg(_ context.Context, m *fabric.Message) error {
	s.sent = append(s.sent, string(m.Data))
	return nil
}

func checkRefused[T any](t *testing.T, v T, want string) {
	t.Helper()
	var s recordingSender
	err := typed.Send(t.Context(), &s, "b", v)
	if !errors.Is(err, typed.ErrEncode) || !strings.Contains(err.Error(), want) {
		t.Errorf("Send of %T = %v, want ErrEncode with %q", v, err, want)
	}
	if len(s.sent) > 0 {
		t.Errorf("Send of %T has sent %q, want nothing", v, s.sent)
	}
}

// Package lossless has the table of what is refused.
func TestValueThatWouldArriveEmptyIsRefused(t *testing.T) {
	const hidden = "typed_test.money would arrive empty, because JSON skips unexported fields"
	checkRefused(t, money{7}, hidden)
	checkRefused(t, struct{ Price money }{money{7}}, "field Price: "+hidden)

	type payment struct {
		time.Time
		Amount int
	}
	checkRefused(t, payment{Amount: 7}, "JSON drops the field Amount")
}

func TestReplyThatWouldArriveEmptyIsRefused(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a"), join(t, s, "b")
		x := typed.NewMux(typed.Config{})
		natstest.Check(t, typed.HandleCall(x, func(context.Context, *typed.Message[int]) (money, error) { return money{7}, nil }))
		serve(t, b, x)

		got, err := typed.Call[int, money](t.Context(), a, "b", 1)
		if !errors.Is(err, typed.ErrEncode) {
			t.Errorf("Call = %+v, %v, want ErrEncode", got, err)
		}
	})
}
