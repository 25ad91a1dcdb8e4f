package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestCheckOutputHeader(t *testing.T) {
	for _, key := range []string{"Nats-Msg-Id", "nats-rollup", "Fabric-Record", "Fab-X", "Status", "", "a b", "a/b", "é"} {
		if _, ok := errors.AsType[*fabric.NameError](checkOutputHeader(nats.Header{key: {"x"}})); !ok {
			t.Errorf("the key %q got no NameError", key)
		}
	}
	if err := checkOutputHeader(nats.Header{"a": {"x\r\nNats-Rollup: all"}}); err == nil {
		t.Error("a value with a line break is accepted")
	}
	if err := checkOutputHeader(nats.Header{"a": {strings.Repeat("x", maxOutputHeaderBytes)}}); !errors.Is(err, nats.ErrMaxPayload) {
		t.Errorf("a long header got %v, want nats.ErrMaxPayload", err)
	}
}

// The first attempt has a header that would empty the stream. The second has the longest one that is allowed.
func TestOutputsKeepTheirHeaders(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		form      string
		straggler bool
	}{{"atomic", false}, {"one by one", false}, {"atomic", true}} {
		natstest.RunBubble(t, fmt.Sprint(tt), func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			cfg, _ := b.billing(tt.form)
			want := []string{"00-trace-01", strings.Repeat("x", maxOutputHeaderBytes-100)}
			a := b.join("a", cfg, func(_ context.Context, m *Message) error {
				out := &nats.Msg{Subject: "bills.of.ada", Data: m.Data, Header: nats.Header{"traceparent": slices.Clone(want), "Tenant": nil}}
				if m.Attempt == 1 {
					out.Header.Set("Nats-Rollup", "all")
				} else if tt.straggler {
					time.Sleep(6 * time.Second) // until 3 s after the stop
				}
				m.PublishMsg(out)
				clear(out.Header["traceparent"])
				return nil
			})
			b.send("ada")
			time.Sleep(3 * time.Second)
			if got := a.Stats().Failures; got != 1 {
				t.Errorf("got %d failures, want one for the refused header", got)
			}
			if tt.straggler {
				b.join("b", cfg, nil) // its handler publishes nothing
				a.stop()
			}

			b.checkBills(1)
			got := natstest.Must(natstest.Stream(t, b.js, "BILLS").GetLastMsgForSubject(t.Context(), "bills.of.ada"))(t)
			if !slices.Equal(got.Header.Values("traceparent"), want) {
				t.Errorf("got the headers %.40q, want the traceparent %.40q", got.Header, want)
			}
		})
	}
}
