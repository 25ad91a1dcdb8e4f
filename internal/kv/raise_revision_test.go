package kv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// readsFirstRecord reports whether a connection's write begins one of the two copies of a move.
func readsFirstRecord(written []byte) bool { return bytes.Contains(written, []byte(`{"seq":1,`)) }

// Whichever reply is lost from the start of the first copy on, neither copy starts over.
func TestMoveRepeatsOnlyAnUnansweredRequest(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		for lost := int64(1); !t.Failed(); lost++ {
			f := newMovedFabric(t, nc, fmt.Sprint("f", lost), 1)
			var starts, requests atomic.Int64
			var finished, lostFirstRead atomic.Bool
			lossy := tappedBy(s)(func(written []byte) {
				if readsFirstRecord(written) {
					starts.Add(1)
				}
				inbox := bytes.Index(written, []byte(" _INBOX."))
				if starts.Load() == 0 || finished.Load() || inbox < 0 {
					return
				}
				finished.Store(bytes.Contains(written, []byte("STREAM.DELETE."+f.name+"_move")))
				if requests.Add(1) == lost {
					written[inbox+1] = 'X'
					lostFirstRead.Store(readsFirstRecord(written))
				}
			})

			natstest.Must(f.handle(t, lossy).RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)
			lossy.Close()
			want := int64(2)
			if lostFirstRead.Load() {
				want++
			}
			if got := starts.Load(); got != want {
				t.Errorf("without reply %d, the first record was read %d times, want %d", lost, got, want)
			}
			f.checkMoved(t)
			if requests.Load() < lost {
				return
			}
		}
	})
}

// The server may have lost the copies that it has acknowledged.
func TestMoveStartsOverAfterAReconnect(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newMovedFabric(t, s.Connect(), "f", 1)
		var starts atomic.Int64
		var broken atomic.Bool
		link := s.Link()
		nc := s.Connect(append(link.Options(), nats.InProcessServer(link.Tap(func(written []byte) {
			if readsFirstRecord(written) {
				starts.Add(1)
			}
			if bytes.Contains(written, []byte("._staged.c.e.job")) && !broken.Swap(true) {
				written[bytes.Index(written, []byte(" _INBOX."))+1] = 'X'
				time.AfterFunc(time.Millisecond, link.Kill)
			}
		})))...)

		natstest.Must(f.handle(t, nc).RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)
		if got := starts.Load(); got != 3 {
			t.Errorf("a copy began %d times, want 3", got)
		}
	})
}

// Behind a leaf node, a server can crash and lose unsynced copies while our connection stays up.
// The move sees only a request without a reply, and then a stream whose last revision is too low.
func TestMoveStartsOverIfItsTargetHasLostCopies(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct{ target, lastCopy string }{
		{target: "fab_f_production_move", lastCopy: "._staged.c.e.job"},
		{target: "KV_fab_f_production", lastCopy: "._refill.c.e.job"},
	} {
		for unanswered, subject := range map[string]string{"a read": "STREAM.MSG.GET.", "a write": "$KV."} {
			natstest.RunBubble(t, unanswered+" for "+tt.target, func(t *testing.T, s *natstest.Server) {
				f := newMovedFabric(t, s.Connect(), "f", 1)
				var starts atomic.Int64
				var copied, crashed, reported bool // only the relay uses these
				s.RelayAPI(func(m *nats.Msg) (taken bool) {
					switch {
					case readsFirstRecord(m.Data):
						starts.Add(1)
					case !copied:
						copied = strings.HasSuffix(m.Subject, tt.lastCopy)
					case !crashed:
						crashed = strings.Contains(m.Subject, subject)
						return crashed
					case !reported && strings.HasSuffix(m.Subject, "STREAM.INFO."+tt.target):
						reported = true
						return m.Respond([]byte(`{"state":{"last_seq":1}}`)) == nil
					}
					return false
				})

				b := f.handle(t, s.Connect(), func(cfg *kv.Config) { cfg.Domain = natstest.RelayDomain })
				ctx := kv.WithReadTimeout(within(t, moveTimeout), time.Minute) // as in a command
				natstest.Must(b.RaiseRevision(ctx, f.minRev, false))(t)
				if got := starts.Load(); got != 3 {
					t.Errorf("a copy began %d times, want 3", got)
				}
				f.checkMoved(t)
			})
		}
	}
}

// A call that resumes a move has stored no copy itself, but relies on the state that it has stored.
func TestResumedMoveStartsOverIfItsStateIsLost(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newMovedFabric(t, s.Connect(), "f", 1)
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		interrupted := tappedBy(s)(func(written []byte) {
			if bytes.Contains(written, []byte("first_seq")) && bytes.Contains(written, []byte(`"owner"`)) {
				kill() // the staging stream is complete
			}
		})
		if _, err := f.handle(t, interrupted).RaiseRevision(ctx, f.minRev, false); err == nil {
			t.Fatal("the move was not interrupted")
		}

		const readBeforeDeletion = 3 // taking over reads the state twice
		var stateReads int           // only the relay uses it
		var reported atomic.Bool
		afterReport := make(chan string, 1) // capacity 1: later subjects are dropped
		s.RelayAPI(func(m *nats.Msg) (taken bool) {
			switch {
			case reported.Load():
				select {
				case afterReport <- m.Subject:
				default:
				}
			case stateReads == readBeforeDeletion:
				reported.Store(true)
				return m.Respond([]byte(`{"state":{"last_seq":1}}`)) == nil
			case strings.HasSuffix(m.Subject, "MSG.GET."+f.name+"_move") && bytes.Contains(m.Data, []byte("last_by_subj")):
				stateReads++
				return stateReads == readBeforeDeletion
			}
			return false
		})

		b := f.handle(t, s.Connect(), func(cfg *kv.Config) { cfg.Domain = natstest.RelayDomain })
		natstest.Must(b.RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)
		if got := natstest.Await(t, "a request", afterReport); !strings.Contains(got, "STREAM.INFO.") {
			t.Errorf("after the loss, the move sent %s, want it to start over with STREAM.INFO", got)
		}
		f.checkMoved(t)
	})
}

func TestMoveDescribesItsProgressInRecords(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newMovedFabric(t, s.Connect(), "f", 1)
		var steps []string
		ctx := progress.WithSteps(within(t, moveTimeout), func(step string) { steps = append(steps, step) })
		natstest.Must(f.handle(t, f.nc).RaiseRevision(ctx, f.minRev, false))(t)

		for _, want := range []string{"copied 2 records out of the bucket", "records into the new bucket"} {
			if !slices.ContainsFunc(steps, func(step string) bool { return strings.Contains(step, want) }) {
				t.Errorf("the steps are %q, want one with %q", steps, want)
			}
		}
		if last := steps[len(steps)-1]; strings.Contains(last, "tokens") {
			t.Errorf("the last step is %q, want one about records", last)
		}
	})
}

func TestRaiseRevisionMovesIfThatIsFasterAndPossible(t *testing.T) {
	natstest.Gate(t)
	const records = 100
	for _, tt := range []struct {
		name     string
		gap      uint64
		denied   string // a request
		noRoom   bool
		wantMove bool
	}{
		{name: "a gap below the cost", gap: 10_000 + 4*records},
		{name: "a gap above the cost", gap: 10_000 + 4*(records+10), wantMove: true},
		{name: "no permission to delete", gap: 11_000, denied: "DELETE." + stream},
		{name: "no permission to lock", gap: 11_000, denied: "UPDATE." + stream},
		{name: "no room", gap: 11_000, noRoom: true},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			b, nc, _ := opened(t, s)
			var last uint64
			for i := range records {
				last = natstest.Must(b.Put(t.Context(), kv.Write{Key: fmt.Sprint("d.g.", i), Value: []byte("x")}))(t)
			}
			denied := "$JS.API.STREAM." + tt.denied
			if tt.denied != "" {
				s.Intercept(denied, func([]byte) []byte { return nil })
			}
			if tt.noRoom {
				limits := map[string]server.JetStreamAccountLimits{"": {MaxMemory: -1, MaxStore: -1, MaxStreams: 1, MaxConsumers: -1}}
				natstest.Check(t, s.Running().GlobalAccount().UpdateJetStreamLimits(limits))
			}
			admin := newHandle(t, nc, func(cfg *kv.Config) {
				cfg.PID = "admin"
				cfg.Denied = func(subject string) error {
					if subject != denied {
						return nil
					}
					return &kv.PermissionError{Op: "publish", Subject: subject}
				}
			})

			natstest.Must(admin.RaiseRevision(within(t, moveTimeout), last+tt.gap, false))(t)
			info := natstest.Stream(t, natstest.JetStream(t, nc), stream).CachedInfo()
			if moved := info.Config.FirstSeq > last; moved != tt.wantMove {
				t.Errorf("moved: %t, want %t", moved, tt.wantMove)
			}
			if got := info.State.LastSeq; got < last+tt.gap {
				t.Errorf("the last revision is %d, want at least %d", got, last+tt.gap)
			}
		})
	}
}

func TestRaiseRevisionRefusesThePresentInAWrongUnit(t *testing.T) {
	natstest.RunBubble(t, "an open bucket", func(t *testing.T, s *natstest.Server) {
		_, nc, _ := opened(t, s)
		now := time.Now()
		for rev, want := range map[int64]error{
			now.Unix():                   kv.ErrTokenUnit,
			now.Add(-time.Hour).Unix():   kv.ErrTokenUnit,
			now.UnixMilli():              kv.ErrTokenUnit,
			now.AddDate(-1, 0, 0).Unix(): nil,
			50_000_000:                   nil,
		} {
			if _, err := newHandle(t, nc).RaiseRevision(t.Context(), uint64(rev), false); !errors.Is(err, want) {
				t.Errorf("RaiseRevision(%d) = %v, want %v", rev, err, want)
			}
		}
	})

	// The move's first attempt raises the revisions, and must not make the second one fail.
	natstest.RunBubble(t, "an interrupted move of a bucket with small revisions", func(t *testing.T, s *natstest.Server) {
		_, nc, _ := opened(t, s)
		js := natstest.JetStream(t, nc)
		settings := natstest.Stream(t, js, stream).CachedInfo().Config
		settings.FirstSeq = 0
		natstest.Check(t, js.DeleteStream(t.Context(), stream))
		natstest.Must(js.CreateStream(t.Context(), settings))(t)

		seconds := uint64(time.Now().Unix())
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		interrupted := tappedBy(s)(func(written []byte) {
			if bytes.Contains(written, []byte("._refill.b ")) {
				kill()
			}
		})
		if _, err := newHandle(t, interrupted).RaiseRevision(ctx, seconds, false); !errors.Is(err, context.Canceled) {
			t.Fatalf("RaiseRevision = %v, want it to be interrupted", err)
		}
		natstest.Must(newHandle(t, nc).RaiseRevision(within(t, moveTimeout), seconds, false))(t)
	})
}

// A holder's lease can be longer than the bucket stays closed.
func TestMoveSignalsTheHoldersBeforeItOpensTheBucket(t *testing.T) {
	for _, interrupt := range []bool{false, true} {
		natstest.RunBubble(t, fmt.Sprint("interrupted after the unlock: ", interrupt), func(t *testing.T, s *natstest.Server) {
			f := newMovedFabric(t, s.Connect(), "f", 1)
			if interrupt {
				ctx, kill := context.WithCancel(t.Context())
				defer kill()
				var updates atomic.Int64
				nc := tappedBy(s)(func(written []byte) {
					if bytes.Contains(written, []byte("STREAM.UPDATE.")) && updates.Add(1) == 2 {
						kill()
					}
				})
				if _, err := f.handle(t, nc).RaiseRevision(ctx, f.minRev, false); err == nil {
					t.Fatal("the move was not interrupted")
				}
				time.Sleep(time.Second) // the unlock takes effect
			}

			var signaled time.Time
			b := f.handle(t, f.nc, func(cfg *kv.Config) {
				cfg.Alone = func(context.Context) (bool, error) {
					signaled = time.Now()
					return false, nil
				}
			})
			natstest.Must(b.RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)
			if signaled.IsZero() {
				t.Fatal("the holders were not signaled")
			}
			if got := time.Since(signaled); got < ttl {
				t.Errorf("the bucket was opened %v after the signal, want at least %v", got, ttl)
			}
		})
	}
}
