package kv_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var raiseCommandPattern = regexp.MustCompile(`fabric-node fabric repair --min-token (\d+) -k test -e production`)

// advisedToken returns the token of the repair that text advises, or 0.
func advisedToken(text string) uint64 {
	match := raiseCommandPattern.FindStringSubmatch(text)
	if match == nil {
		return 0
	}
	token, _ := strconv.ParseUint(match[1], 10, 64)
	return token
}

// recreate replaces the bucket by an empty one with changed settings, as something other than a
// fabric would.
func recreate(t *testing.T, s *natstest.Server, change func(*jetstream.StreamConfig)) {
	nc := s.Connect()
	js := natstest.JetStream(t, nc)
	cfg := natstest.Stream(t, js, stream).CachedInfo().Config
	deleteBucket(t, nc)
	change(&cfg)
	natstest.CreateStream(t, js, cfg)
}

func withoutFirstSeq(cfg *jetstream.StreamConfig) { cfg.FirstSeq = 0 }

func TestMemberReportsATokenGap(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		member, _, _ := opened(t, s, func(cfg *kv.Config) { cfg.PID = "a" })
		issued := put(t, member, "k", "x", 0)
		recreate(t, s, withoutFirstSeq)
		admin, _, _ := opened(t, s)

		open(t, member)
		if _, err := member.Put(t.Context(), kv.Write{Key: "j", Value: []byte("x")}); !errors.Is(err, kv.ErrReplaced) {
			t.Fatalf("Put = %v, want ErrReplaced", err)
		}
		text := fmt.Sprint(member.Open(t.Context()))
		if advisedToken(text) < issued || strings.Contains(text, "delete") {
			t.Errorf("Open = %s, want the advice to raise the tokens above %d", text, issued)
		}
		if got := natstest.Must(admin.ReadTokenGap(t.Context()))(t); got < issued {
			t.Errorf("ReadTokenGap = %d, want at least %d", got, issued)
		}

		natstest.Must(admin.RaiseRevision(t.Context(), advisedToken(text), false))(t)
		open(t, member)
		if got := put(t, member, "l", "x", 0); got <= issued {
			t.Errorf("the next revision is %d, want one above %d", got, issued)
		}
	})
}

func TestWarningOfForeignCreation(t *testing.T) {
	keep := func(*jetstream.StreamConfig) {}
	for name, c := range map[string]struct {
		change func(*jetstream.StreamConfig) // nil: the bucket is only deleted
		idle   time.Duration
		alone  func(context.Context) (bool, error)
		want   bool
	}{
		"declared":                        {change: withoutFirstSeq, alone: notAlone, want: true},
		"emptied, and nobody is there":    {change: keep, alone: alone, want: true},
		"emptied long ago":                {change: keep, idle: time.Minute, alone: notAlone, want: true},
		"created by one of the processes": {alone: alone},
		"created while others are there":  {alone: notAlone},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			first, nc, _ := opened(t, s)
			issued := put(t, first, "k", "x", 0)
			time.Sleep(time.Second)
			if c.change == nil {
				deleteBucket(t, nc)
			} else {
				recreate(t, s, c.change)
			}
			time.Sleep(c.idle)

			var advised atomic.Uint64
			logger := natstest.OnLog(func(r slog.Record) {
				if token := advisedToken(r.Message); token != 0 && r.Level == slog.LevelWarn {
					advised.Store(token)
				}
			})
			var wg sync.WaitGroup
			for range 3 {
				b := newHandle(t, s.Connect(), func(cfg *kv.Config) { cfg.Alone, cfg.Logger = c.alone, logger })
				wg.Go(func() {
					if err := b.Open(within(t, time.Minute)); err != nil {
						t.Errorf("Open = %v, want no refusal", err)
					}
				})
			}
			wg.Wait()

			if got := advised.Load(); got != 0 != c.want || c.want && got < issued {
				t.Errorf("the advised token is %d; want a warning: %t, with at least %d", got, c.want, issued)
			}
		})
	}
}
