package faultlog

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottle(t *testing.T) {
	for name, tt := range map[string]struct {
		lines    int
		end      func(*Throttle)
		wantLast string
	}{
		"up to the limit":    {MaxLines, (*Throttle).Flush, "msg=failed pid=a n=9"},
		"flushed":            {1000, (*Throttle).Flush, "msg=failed pid=a n=999 failures=990"},
		"interval has ended": {MaxLines + 1, func(*Throttle) { time.Sleep(Interval) }, "msg=failed pid=a n=10 failures=1"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var throttle Throttle
				var out strings.Builder
				log := throttle.Logger(slog.New(slog.NewTextHandler(&out, nil))).With("pid", "a")

				for round := range 2 { // each interval starts afresh
					out.Reset()
					for n := range tt.lines {
						log.Warn("failed", "n", n)
					}
					synctest.Wait()
					tt.end(&throttle)
					synctest.Wait()

					if got, want := strings.Count(out.String(), "\n"), min(tt.lines, MaxLines+1); got != want {
						t.Errorf("round %d: got %d lines, want %d", round, got, want)
					}
					if !strings.HasSuffix(out.String(), tt.wantLast+"\n") {
						t.Errorf("round %d: got the log\n%swant it to end with %q", round, out.String(), tt.wantLast)
					}
				}
			})
		})
	}
}

func TestFloodHidesNoOtherMessage(t *testing.T) {
	var throttle Throttle
	defer throttle.Flush()
	var out strings.Builder
	log := throttle.Logger(slog.New(slog.NewTextHandler(&out, nil)))
	for range 2 * MaxLines {
		log.Warn("common")
	}
	log.Warn("rare")
	if !strings.Contains(out.String(), "rare") {
		t.Errorf("got the log\n%swant the rare message", out.String())
	}
}
