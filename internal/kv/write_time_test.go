package kv

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

// The header has the server's time, even if the writer's clock is wrong, and counts only for a copy that was delayed.
func TestWriteTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Bucket
		server, h := time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC), nats.Header{}
		b.noteServerTime(server, time.Now())
		b.stampTime("d.billing.value", h)
		if len(h) > 0 {
			t.Errorf("a record that is not recorded has the headers %v", h)
		}
		b.stampTime("c.e.billing", h)
		if got, want := h.Get("Fab-Time"), "1798135200000"; got != want {
			t.Errorf("the header is %q, want %q", got, want)
		}
		for delay, want := range map[time.Duration]time.Duration{
			-time.Minute: -time.Minute, 300 * time.Millisecond: 300 * time.Millisecond, 37 * time.Second: 0, time.Hour: time.Hour,
		} {
			if got, delayed := writeTime(h, server.Add(delay)); got.Sub(server) != want || delayed != (want == 0) {
				t.Errorf("copied after %v: dated %v after the write, delayed %v; want %v", delay, got.Sub(server), delayed, want)
			}
		}
		if got, delayed := writeTime(nil, server); !got.Equal(server) || delayed {
			t.Errorf("without the header: %v, delayed %v", got, delayed)
		}
	})
}
