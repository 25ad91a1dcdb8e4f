package kv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	// farAhead is a gap that only a move closes: a day of the clock.
	farAhead = uint64(24 * time.Hour / time.Microsecond)
	// maxMoveSteps is more than the requests with an effect that the move of a movedFabric takes.
	maxMoveSteps = 32
	moveTimeout  = 3 * time.Minute
)

// A movedFabric is a bucket with one record of each kind that a move treats differently.
type movedFabric struct {
	name     string
	nc       *nats.Conn
	js       jetstream.JetStream
	records  map[string]kv.Entry
	settings jetstream.StreamConfig
	minRev   uint64
}

func newMovedFabric(t *testing.T, nc *nats.Conn, cluster string, replicas int) *movedFabric {
	f := &movedFabric{name: kv.Name(cluster, "production"), nc: nc, js: natstest.JetStream(t, nc)}
	b := f.handle(t, nc, func(cfg *kv.Config) { cfg.Replicas, cfg.Bytes = replicas, 1<<20 })
	natstest.Check(t, b.Open(within(t, moveTimeout)))

	f.settings = natstest.Stream(t, f.js, kv.StreamOf(f.name)).CachedInfo().Config
	f.settings.Metadata["team"] = "platform"
	natstest.UpdateStream(t, f.js, f.settings)
	natstest.Request(t, nc, "$KV."+f.name+".foreign", []byte("x"))
	claim := natstest.Must(b.Put(t.Context(), kv.Write{Key: "c.e.job", Value: []byte("held"), Patient: true}))(t)
	for _, w := range []kv.Write{
		{Key: "e.job.runs", Value: bytes.Repeat([]byte("0123456789"), 500), GuardKey: "c.e.job", GuardRev: claim},
		{Key: "e.job.deleted", Absent: true},
		{Key: "n.a.job.j", Value: []byte("follows"), TTL: time.Hour, ID: new(kv.WriteID)},
		{Key: "s.a", Value: []byte("session")},
	} {
		w.Patient = true
		f.minRev = natstest.Must(b.Put(t.Context(), w))(t) + farAhead
	}
	f.records = f.read(t, b)
	return f
}

func (f *movedFabric) handle(t *testing.T, nc *nats.Conn, tune ...func(*kv.Config)) *kv.Bucket {
	return newHandle(t, nc, append(tune, func(cfg *kv.Config) { cfg.Name, cfg.Feed, cfg.PID = f.name, "feed."+f.name, "a" })...)
}

// read returns the records without what a move may change.
func (f *movedFabric) read(t *testing.T, b *kv.Bucket) map[string]kv.Entry {
	records := map[string]kv.Entry{}
	for _, key := range []string{"foreign", "c.e.job", "e.job.runs", "e.job.deleted", "n.a.job.j"} {
		if e := get(t, b, key); e.Rev != 0 {
			records[key] = kv.Entry{Value: e.Value, Pages: e.Pages, Foreign: e.Foreign}
		}
	}
	return records
}

func (f *movedFabric) checkRecords(t *testing.T, b *kv.Bucket) {
	t.Helper()
	if got := f.read(t, b); !reflect.DeepEqual(got, f.records) {
		t.Errorf("the records are %.200v, want %.200v", got, f.records)
	}
}

// checkStartIsSafe does what a starting process of any release does: it creates the bucket if there
// is none, and uses it if it has the usual subjects. It also tries the correction that their fabric
// repair makes.
func (f *movedFabric) checkStartIsSafe(t *testing.T, alsoRepair bool) {
	t.Helper()
	stream, err := f.js.Stream(t.Context(), f.settings.Name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		stream, err = f.js.CreateStream(t.Context(), f.settings)
	} else if err == nil && alsoRepair {
		cfg := stream.CachedInfo().Config
		cfg.Subjects = f.settings.Subjects
		stream, err = f.js.UpdateStream(t.Context(), cfg)
	}
	if err == nil && reflect.DeepEqual(stream.CachedInfo().Config.Subjects, f.settings.Subjects) {
		f.checkRecords(t, f.handle(t, f.nc))
		return
	}

	b := f.handle(t, f.nc)
	if err := b.Open(within(t, 3*time.Second)); err == nil || !strings.Contains(err.Error(), "fabric repair --min-token") {
		t.Errorf("Open = %v, want an error that names the repair", err)
	}
	if b.Probe(within(t, time.Second)) == nil {
		if _, err := b.Get(t.Context(), "b"); err == nil && get(t, b, "b").Rev != 0 {
			f.checkRecords(t, b)
		}
	}
}

// checkMoved checks the result of a complete move.
func (f *movedFabric) checkMoved(t *testing.T) {
	t.Helper()
	b := f.handle(t, f.nc)
	natstest.Check(t, b.Open(within(t, moveTimeout)))
	f.checkRecords(t, b)
	if e := get(t, b, "s.a"); e.Rev != 0 {
		t.Errorf("the session was copied: %+v", e)
	}
	if rev := natstest.Must(b.Put(t.Context(), kv.Write{Key: "new", Value: []byte("x"), Patient: true}))(t); rev <= f.minRev {
		t.Errorf("the next revision is %d, want one above %d", rev, f.minRev)
	}

	got := natstest.Stream(t, f.js, f.settings.Name).CachedInfo().Config
	want := f.settings
	want.FirstSeq = got.FirstSeq
	want.SubjectTransform = &jetstream.SubjectTransformConfig{Source: "$KV." + f.name + "._refill.>", Destination: "$KV." + f.name + ".>"}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the settings are %+v, want %+v", got, want)
	}
	if _, err := f.js.Stream(t.Context(), f.name+"_move"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("reading the staging stream: %v, want that it is gone", err)
	}
}

// effectPattern matches the requests that change something.
var effectPattern = regexp.MustCompile(`PUB (\$KV\.|\$JS\.API\.STREAM\.(CREATE|UPDATE|DELETE))`)

// atStep returns a function for a connection's writes that calls f at the request number step with
// an effect.
func atStep(step int, f func()) func([]byte) {
	var steps atomic.Int64
	return func(written []byte) {
		if effectPattern.Match(written) && !bytes.Contains(written, []byte("permission probe")) && steps.Add(1) == int64(step) {
			f()
		}
	}
}

// interruptAndFinish ends a move when it has sent a request, which the server still handles. It
// then finishes the move with a second call, and reports whether the first had come that far.
func (f *movedFabric) interruptAndFinish(t *testing.T, step int, connect func(tap func([]byte)) *nats.Conn) (interrupted bool) {
	ctx, kill := context.WithCancel(within(t, moveTimeout))
	defer kill()
	_, err := f.handle(t, connect(atStep(step, kill))).RaiseRevision(ctx, f.minRev, false)
	if interrupted = errors.Is(ctx.Err(), context.Canceled); !interrupted {
		natstest.Check(t, err)
	}

	time.Sleep(2 * time.Second) // the last request takes effect
	f.checkStartIsSafe(t, false)
	natstest.Must(f.handle(t, f.nc).RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)
	f.checkMoved(t)
	return interrupted
}

func tappedBy(s *natstest.Server) func(tap func([]byte)) *nats.Conn {
	return func(tap func([]byte)) *nats.Conn {
		link := s.Link()
		return s.Connect(append(link.Options(), nats.InProcessServer(link.Tap(tap)))...)
	}
}

func TestMoveInterruptedAtEachStep(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		step := 1
		for newMovedFabric(t, nc, fmt.Sprint("f", step), 1).interruptAndFinish(t, step, tappedBy(s)) && !t.Failed() {
			step++
		}
		if step < 20 || step > maxMoveSteps {
			t.Errorf("the test has ended at step %d, want one from 20 to %d", step, maxMoveSteps)
		}
	})
}

// A tapDialer passes each write of its connections to tap first.
type tapDialer struct{ tap func([]byte) }

func (d tapDialer) Dial(network, address string) (net.Conn, error) {
	c, err := net.Dial(network, address)
	return &tappedConn{c, d.tap}, err
}

type tappedConn struct {
	net.Conn
	tap func([]byte)
}

func (c *tappedConn) Write(b []byte) (int, error) {
	c.tap(b)
	return c.Conn.Write(b)
}

// Each step has a fabric of its own, and all run at once, because each waits for a minute.
func TestMoveInterruptedAtEachStepOnACluster(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := natstest.StartCluster(t, 3)
	connect := func(tap func([]byte)) *nats.Conn { return c.Connect(nats.SetCustomDialer(tapDialer{tap})) }

	var wg sync.WaitGroup
	for step := 1; step <= maxMoveSteps; step++ {
		wg.Go(func() {
			t.Run(fmt.Sprint(step), func(t *testing.T) {
				time.Sleep(time.Duration(step) * 300 * time.Millisecond) // spreads the elections of the new streams
				interrupted := newMovedFabric(t, c.Connect(), fmt.Sprint("f", step), 3).interruptAndFinish(t, step, connect)
				if step == maxMoveSteps && interrupted {
					t.Errorf("a move has more than %d steps, so some are not tested", step)
				}
			})
		})
	}
	wg.Wait()
}

// Whenever a second repair starts, one of the two finishes, and no record is lost.
func TestMoveBesideAnotherRepair(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		for step := 1; step <= maxMoveSteps && !t.Failed(); step++ {
			f := newMovedFabric(t, nc, fmt.Sprint("f", step), 1)
			reached := make(chan struct{})
			slow := s.Link()
			first := f.handle(t, s.Connect(append(slow.Options(), nats.InProcessServer(slow.Tap(atStep(step, func() { close(reached) }))))...))
			slow.Delay(10 * time.Millisecond)
			var firstErr error
			done := make(chan struct{})
			go func() {
				defer close(done)
				_, firstErr = first.RaiseRevision(within(t, moveTimeout), f.minRev, false)
			}()

			select {
			case <-reached:
			case <-done:
			}
			_, secondErr := f.handle(t, nc).RaiseRevision(within(t, moveTimeout), f.minRev, false)
			<-done
			if firstErr != nil && secondErr != nil {
				t.Errorf("step %d: both repairs have failed: %v; %v", step, firstErr, secondErr)
			}
			if err := errors.Join(firstErr, secondErr); err != nil && !strings.Contains(err.Error(), "taken over") {
				t.Errorf("step %d: %v, want only that one repair has taken over", step, err)
			}
			f.checkMoved(t)
		}
	})
}

// The repair of an earlier release takes a locked bucket for one with wrong subjects.
func TestHalfFilledBucketCannotBeUnlocked(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newMovedFabric(t, s.Connect(), "f", 1)
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		nc := tappedBy(s)(func(written []byte) {
			if bytes.Contains(written, []byte("._refill.c.e.job")) {
				kill()
			}
		})
		if _, err := f.handle(t, nc).RaiseRevision(ctx, f.minRev, false); err == nil {
			t.Fatal("the move was not interrupted")
		}

		f.checkStartIsSafe(t, true)
		b := f.handle(t, f.nc)
		if _, err := b.Repair(t.Context(), 0, false); !strings.Contains(fmt.Sprint(err), fmt.Sprint("--min-token ", f.minRev)) {
			t.Errorf("Repair = %v, want an error with the token of the move", err)
		}
		natstest.Must(b.RaiseRevision(t.Context(), 1, false))(t)
		f.checkMoved(t)
	})
}

// A holder would act on what it reads, so the records stay until its lease has expired.
func TestMoveWaitsForLeasesAndKeepsTTLs(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newMovedFabric(t, s.Connect(), "f", 1)
		b := f.handle(t, f.nc)
		time.Sleep(30 * time.Minute)

		var deletedAt atomic.Pointer[time.Time]
		nc := tappedBy(s)(func(written []byte) {
			if bytes.Contains(written, []byte("STREAM.DELETE.KV_")) {
				deletedAt.Store(new(time.Now()))
			}
		})
		start := time.Now()
		natstest.Must(f.handle(t, nc, func(cfg *kv.Config) { cfg.Lease = time.Second }).RaiseRevision(t.Context(), f.minRev, false))(t)
		if got := deletedAt.Load().Sub(start); got < ttl {
			t.Errorf("the bucket was deleted after %v, want at least the fabric's lease of %v", got, ttl)
		}
		if got := natstest.Must(b.ReadMaxLease(t.Context()))(t); got != ttl {
			t.Errorf("the longest lease is %v, want %v", got, ttl)
		}

		time.Sleep(29 * time.Minute)
		f.checkRecords(t, b)
		time.Sleep(time.Minute)
		if e := get(t, b, "n.a.job.j"); e.Rev != 0 {
			t.Errorf("a record has outlived its TTL of an hour: %+v", e)
		}
	})
}

func TestMoveWithoutRoomLeavesTheBucketUsable(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newMovedFabric(t, s.Connect(), "f", 1)
		limits := map[string]server.JetStreamAccountLimits{"": {MaxMemory: -1, MaxStore: -1, MaxStreams: 1, MaxConsumers: -1}}
		natstest.Check(t, s.Running().GlobalAccount().UpdateJetStreamLimits(limits))

		b := f.handle(t, f.nc)
		if _, err := b.RaiseRevision(t.Context(), f.minRev, false); !strings.Contains(fmt.Sprint(err), "max_streams") {
			t.Errorf("RaiseRevision = %v, want an error that names the limit", err)
		}
		open(t, b)
		f.checkRecords(t, b)
	})
}

// A move that is denied a later step would leave the fabric locked.
func TestMoveWithoutAPermissionChangesNothing(t *testing.T) {
	for _, request := range []string{"DELETE.KV_%s", "CREATE.KV_%s", "DELETE.%s_move", "MSG.GET.%s_move"} {
		natstest.RunBubble(t, request, func(t *testing.T, s *natstest.Server) {
			f := newMovedFabric(t, s.Connect(), "f", 1)
			denied := "$JS.API.STREAM." + fmt.Sprintf(request, f.name)
			s.Intercept(denied, func([]byte) []byte { return nil })
			b := f.handle(t, f.nc, func(cfg *kv.Config) {
				cfg.Denied = func(subject string) error {
					if subject != denied {
						return nil
					}
					return &kv.PermissionError{Op: "publish", Subject: subject}
				}
			})

			for _, dry := range []bool{true, false} {
				if _, err := b.RaiseRevision(within(t, moveTimeout), f.minRev, dry); !errors.Is(err, kv.ErrPermission) {
					t.Errorf("RaiseRevision with dry %v = %v, want ErrPermission", dry, err)
				}
			}
			natstest.Check(t, b.Open(within(t, time.Minute)))
			f.checkRecords(t, b)
		})
	}
}

// The new bucket has the limits of the old one. If it refused a copy, no move could finish.
func TestMoveOfRecordsAtTheLimits(t *testing.T) {
	const bucketBytes, spareBytes = 8 << 10, 400

	natstest.RunBubble(t, "a nearly full bucket", func(t *testing.T, s *natstest.Server) {
		b, nc, _ := opened(t, s, func(cfg *kv.Config) { cfg.Bytes = bucketBytes })
		var last uint64
		for i := 0; natstest.Stream(t, natstest.JetStream(t, nc), stream).CachedInfo().State.Bytes < bucketBytes-spareBytes; i++ {
			last = natstest.Must(b.Put(t.Context(), kv.Write{Key: fmt.Sprint("d.g.", i), Value: []byte("x")}))(t)
		}
		natstest.Must(newHandle(t, nc).RaiseRevision(within(t, 3*ttl), last+farAhead, false))(t)
	})

	natstest.RunBubble(t, "the largest record", func(t *testing.T, s *natstest.Server) {
		b, nc, _ := opened(t, s)
		const headers = "NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 0\r\n\r\n"
		rev := natstest.Must(b.Put(t.Context(), kv.Write{Key: "d.g.large", Value: make([]byte, kv.MaxRecord-len(headers))}))(t)
		natstest.Must(newHandle(t, nc).RaiseRevision(within(t, 3*ttl), rev+farAhead, false))(t)
	})
}
