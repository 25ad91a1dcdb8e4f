package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// restoreUntil cancels a restore when it sends a request for which last returns true.
func (s *site) restoreUntil(f *File, last func(request []byte) bool) error {
	ctx, cancel := context.WithCancel(s.ctx())
	defer cancel()
	link := s.server.Link()
	link.Delay(time.Millisecond) // so that the reply does not arrive first
	var mu sync.Mutex
	tapped := nats.InProcessServer(link.Tap(func(data []byte) {
		mu.Lock()
		defer mu.Unlock()
		changes := !bytes.Contains(data, []byte(".INFO")) && !bytes.Contains(data, []byte(".MSG.GET"))
		if bytes.Contains(data, []byte("PUB $")) && changes && last(data) {
			cancel()
		}
	}))

	to := s.target()
	to.Client.Conn = s.server.Connect(tapped)
	defer to.Client.Conn.Close()
	to.Fabric.NATS = []nats.Option{tapped}
	return Restore(ctx, f, to)
}

func TestRestoreInterruptedAtEachStep(t *testing.T) {
	natstest.Long(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "S"}, 0)
		for range 6 { // several chunks
			s.publish("S.a", strings.Repeat(rand.Text(), 40), nil)
		}
		sender := s.join("sender")
		natstest.Check(t, sender.SendMsg(s.ctx(), &fabric.Message{To: "first", Mode: fabric.Durable}))
		natstest.Check(t, sender.Leave(s.ctx()))
		data := func() string { return s.dump("S") + s.dump(mailStream) }
		want := data()
		f := open(t, s.save(s.source("S")))

		refusals := 0
		for step := 1; ; step++ {
			s.loseAllBut()
			// The second run is interrupted while it replaces what the first has left.
			for run := range 2 {
				left := step
				err := s.restoreUntil(f, func([]byte) bool { left--; return left == 0 })
				if err == nil && run == 0 {
					if refusals < 10 {
						t.Errorf("%d joins were refused in %d steps, want at least 10", refusals, step)
					}
					return
				}
				time.Sleep(time.Duration(1+step%2*6000) * time.Millisecond) // the server may still wait for a chunk
				if s.refusesJoins() {
					refusals++
					if step%2 == 1 { // a process that was not stopped
						s.publish(kv.StoredPrefix(f.Bucket)+"n.old.consume.g", "report", nil)
					}
				}
			}

			_, kind, err := s.client.Inspect(s.ctx(), bucketStream, streamcopy.Restore)
			if err == nil && kind != streamcopy.Unmarked { // otherwise only the last reply was lost
				err = Restore(s.ctx(), f, s.target())
			}
			if err != nil {
				t.Fatalf("after step %d: %v", step, err)
			}
			time.Sleep(6 * time.Second)
			if got := data(); got != want {
				t.Fatalf("after step %d, the data is\n%s\nwant\n%s", step, got, want)
			}
		}
	})
}

func TestNoValueIsAbsentBeforeARestoreHasFinished(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "S"}, 1)
		f := open(t, s.save(s.source("S")))
		s.loseAllBut()
		store := kv.NewValueStore(newBucket(s.client, f.Bucket))
		confirmAbsence := func() error {
			_ = store.BeginRead().Confirm(s.ctx()) // the first read of any new bucket is repeated
			return store.BeginRead().Confirm(s.ctx())
		}

		err := s.restoreUntil(f, func(request []byte) bool { return bytes.Contains(request, []byte("RESTORE.S ")) })
		if !errors.Is(err, ErrUnfinished) {
			t.Fatalf("Restore = %v, want %v", err, ErrUnfinished)
		}
		if err := confirmAbsence(); err == nil || !strings.Contains(err.Error(), "run it again") {
			t.Errorf("after an interrupted restore, Confirm = %v, want the advice to run it again", err)
		}

		time.Sleep(6 * time.Second) // the server may still wait for a chunk
		natstest.Check(t, Restore(s.ctx(), f, s.target()))
		natstest.Check(t, confirmAbsence())
	})
}

// refusesJoins checks that the bucket is locked, unless there is none of the data or all of it.
func (s *site) refusesJoins() bool {
	t := s.t
	if streams := s.streamNames(); !slices.Contains(streams, bucketStream) {
		if len(streams) > 0 {
			t.Fatalf("the streams %q have no bucket that keeps processes out", streams)
		}
		return false
	}

	node, err := fabric.Join(s.ctx(), s.fabric)
	if err == nil {
		defer node.Leave(s.ctx())
		if got := s.info("S").State.Messages + s.info(mailStream).State.Messages; got != 7 {
			t.Fatalf("a process has joined with %d messages, want all 7", got)
		}
		return false
	}

	passive := s.fabric
	passive.Passive = true
	_, passiveErr := fabric.Join(s.ctx(), passive)
	_, backupErr := s.source().Save(s.ctx(), io.Discard)
	for _, err := range []error{err, passiveErr, backupErr} {
		if !errors.Is(err, kv.ErrRestoring) {
			t.Fatalf("got %v, want %v", err, kv.ErrRestoring)
		}
	}
	problems := natstest.Must(status.Read(s.ctx(), status.Config{Conn: s.client.Conn, Cluster: "shop"}))(t).Problems
	if len(problems) != 1 || problems[0].Code != status.CodeRestoreUnfinished {
		t.Fatalf("the problems are %+v, want only the unfinished restore", problems)
	}
	return true
}

func TestRefusedRestoreChangesNothing(t *testing.T) {
	natstest.Medium(t)
	interrupt := func(s *site, f *File) {
		s.loseAllBut()
		s.restoreUntil(f, func(request []byte) bool { return bytes.Contains(request, []byte("CONSUMER.LIST.S ")) })
	}
	for _, tt := range []struct {
		name           string
		prepare        func(*site, *File, *Target)
		want           string
		advisesRemoval bool
	}{
		{name: "the original", prepare: func(*site, *File, *Target) {}, want: "from which the backup was made"},
		{name: "the moved original", want: "may be the original", prepare: func(s *site, _ *File, _ *Target) {
			natstest.Must(fabric.RaiseTokens(s.ctx(), s.fabric, uint64(time.Now().Add(time.Hour).UnixMicro()), false))(s.t)
		}},
		{name: "surviving mail", want: mailStream, prepare: func(s *site, _ *File, _ *Target) {
			s.loseAllBut(mailStream)
			s.createFabric()
		}},
		{name: "a recreated fabric", want: "fabric delete", advisesRemoval: true, prepare: func(s *site, _ *File, _ *Target) {
			s.loseAllBut()
			s.createFabric()
		}},
		{name: "a surviving stream", want: "--keep", prepare: func(s *site, _ *File, _ *Target) { s.loseAllBut("S") }},
		{name: "a recreated stream", want: "stream rm S", advisesRemoval: true, prepare: func(s *site, _ *File, _ *Target) {
			s.loseAllBut()
			s.create(jetstream.StreamConfig{Name: "S"}, 1)
		}},
		{name: "a used copy", want: "has received messages", advisesRemoval: true, prepare: func(s *site, f *File, _ *Target) {
			interrupt(s, f)
			s.publish("S.a", "new", nil)
		}},
		{name: "keeping a copy", want: "unfinished restore", prepare: func(s *site, f *File, to *Target) {
			interrupt(s, f)
			to.Keep = []string{"S"}
		}},
		{name: "keeping a lost stream", want: "do not have", prepare: func(s *site, _ *File, to *Target) {
			s.loseAllBut()
			to.Keep = []string{"S"}
		}},
		{name: "too many replicas", want: "--replicas", prepare: func(s *site, _ *File, to *Target) {
			s.loseAllBut()
			to.Replicas = 3
		}},
		{name: "keeping another stream", want: "not in the backup", prepare: func(_ *site, _ *File, to *Target) { to.Keep = []string{"T"} }},
		{name: "keeping the bucket", want: "cannot name", prepare: func(_ *site, _ *File, to *Target) { to.Keep = []string{bucketStream} }},
		{name: "another fabric", want: "shop/production", prepare: func(_ *site, _ *File, to *Target) { to.Fabric.Env = "test" }},
		{name: "a higher level", want: "level 99", prepare: func(_ *site, f *File, _ *Target) { f.Level = 99 }},
		{name: "an old server", want: "2.15", prepare: func(s *site, _ *File, to *Target) {
			to.Client = s.relayed(func(_ string, m *nats.Msg) bool { return m.Respond([]byte(`{"api":{"level":4}}`)) == nil })
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				s.create(jetstream.StreamConfig{Name: "S"}, 3)
				f := open(t, s.save(s.source("S")))
				to := s.target()
				time.Sleep(time.Second)
				tt.prepare(s, f, &to)
				time.Sleep(time.Second)
				streams := func() (text string) {
					for _, name := range s.streamNames() {
						text += fmt.Sprintln(name, s.info(name).Created)
					}
					return text
				}
				before := streams()

				err := Restore(s.ctx(), f, to)
				if err == nil || errors.Is(err, ErrUnfinished) || !strings.Contains(err.Error(), tt.want) {
					t.Fatalf("got %v, want a refusal with %q", err, tt.want)
				}
				if got := strings.Contains(err.Error(), "delete"); got != tt.advisesRemoval {
					t.Errorf("%q advises a deletion: %v, want %v", err, got, tt.advisesRemoval)
				}
				if got := streams(); got != before {
					t.Errorf("the streams are\n%swant\n%s", got, before)
				}
			})
		})
	}
}

func TestRestoreOnACluster(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	old := siteOn(t, natstest.Start(t))
	c := startOrders(old, 1, 30*time.Millisecond)
	f := open(t, c.saveOver(old.server.Connect()).file)
	c.stop()

	cluster := natstest.StartCluster(t, 3)
	s := newSite(t, cluster.Connect(), fabric.Config{URL: cluster.URL()})
	to := s.target()
	to.Replicas = 3
	natstest.Check(t, Restore(s.ctx(), f, to))
	s.wantWarnings()
	if got, want := s.streamNames(), old.streamNames(); !slices.Equal(got, want) {
		t.Errorf("the streams are %q, want %q", got, want)
	}
	for _, name := range s.streamNames() {
		if got := s.info(name).Config.Int("num_replicas"); got != 3 {
			t.Errorf("%s has %d replicas, want 3", name, got)
		}
	}
	cluster.CheckReplicas()
}

func TestRestoreWithACrashedServer(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	old := siteOn(t, natstest.Start(t))
	old.createFabric()
	f := open(t, old.save(old.source()))

	cluster := natstest.StartProcesses(t, 3)
	cluster.Kill(2)
	s := newSite(t, cluster.Connect(), fabric.Config{URL: cluster.URL()})
	to := s.target()
	to.Replicas = 3
	if err := Restore(s.ctx(), f, to); !strings.Contains(fmt.Sprint(err), "cannot hold 3 replicas") {
		t.Errorf("got %v, want a refusal of the replicas", err)
	}
	natstest.Eventually(t, "no streams", func() bool { return len(s.streamNames()) == 0 })
}
