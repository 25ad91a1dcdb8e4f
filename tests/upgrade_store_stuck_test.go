//go:build unix

package tests

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// stuckStoreFile returns the store that testdata/stuckwork has written with a release.
func stuckStoreFile(commit string) string {
	return filepath.Join("testdata", "stuck-"+commit[:7]+".zip")
}

// TestStoresOfEarlierReleasesContinue continues the work of testdata/stuckwork. The stores of 0.2.0,
// 0.3.0 and 0.9.0 have the formats that only those releases wrote: groups of 1,024 partitions
// without a start record or without a stream in it, jobs without a due time, and cursors without the
// header Fabric-Record.
func TestStoresOfEarlierReleasesContinue(t *testing.T) {
	natstest.Medium(t)
	files := natstest.Must(filepath.Glob(filepath.Join("testdata", "stuck-*.zip")))(t)
	if want := stuckStoreFile(previousRelease.commit); !slices.Contains(files, want) {
		t.Fatalf("the stores are %v, want %s among them", files, want)
	}

	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			dir, facts := unpackStore(t, file)
			natstest.BubbleAt(t, facts.At.Add(time.Minute), dir, func(t *testing.T, s *natstest.Server) {
				o := &openedStore{t, s, facts}
				n := o.join("successor")
				o.checkInterruptedJob(n)
				o.checkStuckGroup(n)
			})
		})
	}
}

// checkInterruptedJob checks that only the job that has not finished runs again, and only once.
func (o *openedStore) checkInterruptedJob(n *fabric.Node) {
	for name, want := range map[string]int{"succeeded": 0, "interrupted": 1} {
		job := natstest.Must(election.New(n, election.Config{Name: name}))(o.t)
		runs := 0
		for range 2 {
			_, err := job.Once(natstest.Within(o.t, nodetest.WaitTimeout), storeJobPeriod, func(context.Context, *election.Term) error {
				runs++
				return nil
			})
			natstest.Check(o.t, err)
		}
		if runs != want {
			o.t.Errorf("job %q has run %d times, want %d", name, runs, want)
		}
	}
}

// checkStuckGroup checks that the group handles just the messages that were left, those of the stuck
// key in their order, and that every message then has one output.
func (o *openedStore) checkStuckGroup(n *fabric.Node) {
	ctx, stop := context.WithCancel(natstest.Within(o.t, nodetest.WaitTimeout))
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()

	var mu sync.Mutex // guards handled
	handled := map[string][]uint64{}
	member := natstest.Must(consume.Join(ctx, n, consume.Config{
		Stream: "ORDERS", Group: "bills", KeyToken: 2, Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"},
	}))(o.t)
	running.Go(func() {
		err := member.Handle(ctx, func(_ context.Context, m *consume.Message) error {
			mu.Lock()
			defer mu.Unlock()
			handled[m.Key] = append(handled[m.Key], m.Sequence)
			m.Publish("bills.sent", fmt.Append(nil, m.Sequence))
			return nil
		})
		if ctx.Err() == nil {
			o.t.Errorf("Handle has returned early: %v", err)
		}
	})
	time.Sleep(nodetest.WaitTimeout / 2) // long enough to repeat a message too

	mu.Lock()
	defer mu.Unlock()
	if got, want := fmt.Sprint(handled), "map[alice:[6] bob:[2 4 7]]"; got != want {
		o.t.Errorf("the group has handled %s, want %s", got, want)
	}
	if got, want := o.sentBills(), []int{1, 2, 3, 4, 5, 6, 7}; !slices.Equal(got, want) {
		o.t.Errorf("the outputs are those of the messages %v, want %v", got, want)
	}
}

// sentBills returns the sequences that the stored outputs name, sorted.
func (o *openedStore) sentBills() (sequences []int) {
	bills := natstest.Stream(o.t, natstest.JetStream(o.t, o.s.Connect()), "BILLS")
	for seq := uint64(1); ; {
		m, err := bills.GetMsg(o.t.Context(), seq, jetstream.WithGetMsgSubject("bills.sent"))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			slices.Sort(sequences)
			return sequences
		}
		natstest.Check(o.t, err)
		sequences = append(sequences, natstest.Must(strconv.Atoi(string(m.Data)))(o.t))
		seq = m.Sequence + 1
	}
}

var storeCommit = flag.String("store.commit", previousRelease.commit, "the release that TestMakeStuckStore uses")

// TestMakeStuckStore has a release write the store of testdata/stuckwork.
func TestMakeStuckStore(t *testing.T) {
	if !*makeStore {
		t.Skip("the store is in testdata: run with -store.make to recreate it")
	}
	writer := &release{commit: *storeCommit}
	natstest.Check(t, writer.checkOut(writer.sourceDir()))

	dir := t.TempDir()
	program := natstest.Must(filepath.Abs("testdata/stuckwork/main.go"))(t)
	cmd := exec.CommandContext(t.Context(), "go", "run", program,
		"-dir", dir, "-lease", storeLease.String(), "-period", storeJobPeriod.String())
	cmd.Dir = writer.sourceDir()
	cmd.Env = append(cmd.Environ(), "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("stuckwork with %s: %v\n%s", writer.commit, err, out)
	}
	packStore(t, stuckStoreFile(writer.commit), dir, storeFacts{At: time.Now().UTC().Truncate(time.Second)})
}
