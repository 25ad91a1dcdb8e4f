package balance

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A taskMember is a call of Run that hands its tasks to the test.
type taskMember struct {
	tasks  chan *Task
	result <-chan error
	stop   func()
}

func (join joinFunc) run(t *testing.T, pid string, cfg Config) *taskMember {
	node, _ := join(pid)
	ctx, stop := context.WithCancel(t.Context())
	m := &taskMember{tasks: make(chan *Task, 16), stop: stop} // more than any test starts
	cfg.Group = "g"
	cfg.Restart = true
	m.result = natstest.Go(func() error {
		return Run(ctx, node, cfg, func(ctx context.Context, task *Task) error {
			m.tasks <- task
			return untilCanceled(ctx, task)
		})
	})
	time.Sleep(2 * time.Second)
	return m
}

// task returns the next task for index.
func (m *taskMember) task(t *testing.T, index int) *Task {
	t.Helper()
	for {
		if task := natstest.Await(t, "a task", m.tasks); task.Index() == index {
			return task
		}
	}
}

func (m *taskMember) checkRefused(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, ErrConfig) {
		t.Fatalf("got %v, want ErrConfig", err)
	}
	if err := natstest.Await(t, "the end of Run", m.result); !errors.Is(err, ErrConfig) {
		t.Errorf("Run = %v, want ErrConfig", err)
	}
}

var taskValueCalls = map[string]func(context.Context, *Task) error{
	"Put": func(ctx context.Context, task *Task) error { return task.Put(ctx, "cursor", nil) },
	"Get": func(ctx context.Context, task *Task) error {
		_, err := task.Get(ctx, "cursor")
		return err
	},
}

// Two processes hold one partition each. The value is long enough for pages, and reads store it again.
func TestKeyOfAnotherPartitionEndsRun(t *testing.T) {
	for name, call := range taskValueCalls {
		t.Run(name, func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, join joinFunc) {
				a, b := join.run(t, "a", Config{Partitions: 2}), join.run(t, "b", Config{Partitions: 2})
				owner := a.task(t, 0)
				natstest.Check(t, owner.Put(t.Context(), "cursor", make([]byte, 10_000)))
				natstest.Must(owner.Get(t.Context(), "cursor"))(t)
				natstest.Must(owner.group.Get(t.Context(), "cursor"))(t)

				b.checkRefused(t, call(t.Context(), b.task(t, 1)))

				if got := natstest.Must(owner.Get(t.Context(), "cursor"))(t); len(got) != 10_000 {
					t.Errorf("the value has %d bytes, want 10000", len(got))
				}
			})
		})
	}
}

func TestWhoMayShareAKey(t *testing.T) {
	natstest.Medium(t)
	type member struct {
		cfg   Config
		index int
	}
	two, shared := Config{Partitions: 2}, Config{Partitions: 2, SharedKeys: true}
	indices := Config{Mode: StrictEpoch, SharedKeys: true}
	inZone := func(zone string) Config { return Config{Partitions: 2, PerZone: true, Zone: zone} }
	for name, tt := range map[string]struct {
		writer, reader member
		refused        bool
	}{
		"the partition's next holder":     {writer: member{two, 1}, reader: member{two, 1}},
		"another partition":               {writer: member{two, 1}, reader: member{two, 0}, refused: true},
		"the partition in another zone":   {writer: member{inZone("eu"), 1}, reader: member{inZone("us"), 1}, refused: true},
		"a partition of another total":    {writer: member{two, 1}, reader: member{Config{Partitions: 4}, 3}},
		"a reader with SharedKeys":        {writer: member{two, 1}, reader: member{shared, 0}},
		"a value that names no partition": {writer: member{shared, 1}, reader: member{two, 0}},
		"an index with SharedKeys":        {writer: member{indices, 0}, reader: member{indices, 0}},
		"an index without SharedKeys":     {writer: member{indices, 0}, reader: member{Config{Mode: StrictEpoch}, 0}, refused: true},
	} {
		for callName, call := range taskValueCalls {
			natstest.RunBubble(t, fmt.Sprint(callName, " by ", name), func(t *testing.T, s *natstest.Server) {
				join := joinOneServer(t, s)
				writer := join.run(t, "a", tt.writer.cfg)
				natstest.Check(t, writer.task(t, tt.writer.index).Put(t.Context(), "cursor", []byte("7")))
				writer.stop()
				<-writer.result

				reader := join.run(t, "b", tt.reader.cfg)
				err := call(t.Context(), reader.task(t, tt.reader.index))

				if tt.refused {
					reader.checkRefused(t, err)
				} else {
					natstest.Check(t, err)
				}
			})
		}
	}
}

// Both partitions have found no value before their first Put.
func TestKeyThatTwoPartitionsHaveFoundEmpty(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, join joinFunc) {
		a, b := join.run(t, "a", Config{Partitions: 2}), join.run(t, "b", Config{Partitions: 2})
		first, second := a.task(t, 0), b.task(t, 1)
		natstest.Must(first.Get(t.Context(), "cursor"))(t)
		natstest.Must(second.Get(t.Context(), "cursor"))(t)

		natstest.Check(t, first.Put(t.Context(), "cursor", nil))

		b.checkRefused(t, second.Put(t.Context(), "cursor", nil))
	})
}

func TestLabelCostsNoWrite(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		task := joinOneServer(t, s).run(t, "a", Config{Partitions: 2}).task(t, 1)
		nc := s.Connect()
		writes := natstest.Must(nc.SubscribeSync("$KV.*.d.>"))(t)
		natstest.Flush(t, nc)

		natstest.Check(t, task.Put(t.Context(), "cursor", []byte("7")))

		m := natstest.Must(writes.NextMsg(time.Second))(t)
		if got, want := m.Header.Get("Fab-Label")+" "+string(m.Data), "1/2 7"; got != want {
			t.Errorf("the label and the value are %q, want %q", got, want)
		}
		if _, err := writes.NextMsg(time.Second); err == nil {
			t.Error("got a second write, want one")
		}
	})
}
