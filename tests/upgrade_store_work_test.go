//go:build unix

package tests

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

// storeJobPeriod is the period of the jobs in a store. It has not ended when a test opens the store
// after ten years.
const storeJobPeriod = 20 * 365 * 24 * time.Hour

// storeWork has the previous release leave jobs, a consumer group and values on the server at url.
func storeWork(t *testing.T, url string) {
	t.Helper()
	program := natstest.Must(filepath.Abs("testdata/storework/main.go"))(t)
	cmd := exec.CommandContext(t.Context(), "go", "run", program,
		"-url", url, "-lease", storeLease.String(), "-period", storeJobPeriod.String())
	cmd.Dir = previousRelease.sourceDir()
	cmd.Env = append(cmd.Environ(), "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("storework with %s: %v\n%s", previousRelease.version, err, out)
	}
}

// checkWork continues the jobs, the consumer group and the shared values of testdata/storework.
func (o *openedStore) checkWork(n *fabric.Node) {
	if !o.facts.HasWork {
		return
	}
	o.checkRuns(n)
	o.checkDueJobs(n)
	o.checkPausedJob(n)
	o.checkConsumerGroup(n)
	if o.facts.HasValues {
		o.checkValues(n)
	}
	if o.facts.HasStates {
		o.checkResetJob(n)
		o.checkStates(n)
	}
}

// checkValues checks that all values are whole, that their tokens still refuse a former holder, and
// that they can be changed.
func (o *openedStore) checkValues(n *fabric.Node) {
	ctx := natstest.Within(o.t, nodetest.WaitTimeout)
	flags := natstest.Must(values.New(n, values.Config{Name: "flags"}))(o.t)
	entries := natstest.Must(flags.List(ctx, ""))(o.t)

	got := map[string]string{}
	for _, e := range entries {
		got[e.Key] = string(e.Value)
	}
	want := map[string]string{"small/v1.2": "on", "empty": "", "large": strings.Repeat("\x00page\xff", 2000), "fenced": "db-1"}
	if o.facts.HasStates {
		want["encoded: Zürich"] = "on"
	}
	if !maps.Equal(got, want) {
		o.t.Errorf("the set has %.20q, want %.20q", got, want)
	}

	for _, key := range []string{"fenced", "deleted"} {
		if _, err := flags.Fenced(999).Put(ctx, key, []byte("late")); !errors.Is(err, values.ErrFenced) {
			o.t.Errorf("Put of %s with a lower token = %v, want ErrFenced", key, err)
		}
	}
	for _, e := range entries {
		if _, err := flags.PutIf(ctx, e.Key, []byte("of today"), e.Revision); err != nil {
			o.t.Errorf("PutIf of %s = %v, want nil", e.Key, err)
		}
	}
}

func (o *openedStore) job(n *fabric.Node, name string) *election.Election {
	return natstest.Must(election.New(n, election.Config{Name: name, Command: name}))(o.t)
}

// checkRuns checks that each stored run still means the same.
func (o *openedStore) checkRuns(n *fabric.Node) {
	type summary struct {
		result          string
		retry           int
		manual, resumed bool
	}
	for name, want := range map[string][]summary{
		"succeeded": {{result: "ok"}},
		"manual":    {{result: "ok", manual: true}},
		"failed":    {{result: "failed"}, {result: "failed", retry: 1, resumed: true}},
		"canceled":  {{result: "canceled"}},
		"paused":    {{result: "interrupted"}, {result: "interrupted", resumed: true}},
	} {
		var got []summary
		for _, r := range natstest.Must(o.job(n, name).Runs(natstest.Within(o.t, nodetest.WaitTimeout)))(o.t) {
			got = append(got, summary{result: r.Result(), retry: r.Retry, manual: r.Manual, resumed: !r.Continues.IsZero()})
		}
		if !slices.Equal(got, want) {
			o.t.Errorf("job %q has the runs %+v, want %+v", name, got, want)
		}
	}
}

// checkDueJobs checks that a regular run counts for its period, and that a manual one does not.
func (o *openedStore) checkDueJobs(n *fabric.Node) {
	for name, want := range map[string]bool{"succeeded": false, "failed": false, "canceled": false, "manual": true} {
		ran := false
		_, err := o.job(n, name).Once(natstest.Within(o.t, nodetest.WaitTimeout), storeJobPeriod, func(context.Context, *election.Term) error {
			ran = true
			return nil
		})
		natstest.Check(o.t, err)
		if ran != want {
			o.t.Errorf("Once has run job %q: %v, want %v", name, ran, want)
		}
	}
}

// checkPausedJob checks that the pause holds, and that the job then resumes at its checkpoint.
func (o *openedStore) checkPausedJob(n *fabric.Node) {
	var dump, checkpoint string
	resume := func(ctx context.Context, term *election.Term) (err error) {
		dump, err = election.Step(ctx, term, "dump", func(context.Context) (string, error) { return "a second dump", nil })
		if err != nil {
			return err
		}
		_, err = election.Step(ctx, term, "upload", func(ctx context.Context) (string, error) { return "", term.Last(ctx, &checkpoint) })
		return err
	}

	ctx := natstest.Within(o.t, nodetest.WaitTimeout)
	job := o.job(n, "paused")
	_, err := job.Once(ctx, storeJobPeriod, resume)
	if paused, ok := errors.AsType[*election.PausedError](err); !ok || paused.Pause.Reason != "new disks" {
		o.t.Errorf("Once of the paused job = %v, want a pause for new disks", err)
	}

	natstest.Check(o.t, job.ResumeJob(ctx))
	natstest.Must(job.Once(ctx, storeJobPeriod, resume))(o.t)
	if want := "shop.sql"; dump != want {
		o.t.Errorf("the finished step returns %q, want %q", dump, want)
	}
	if want := "part 2"; checkpoint != want {
		o.t.Errorf("the unfinished step has the checkpoint %q, want %q", checkpoint, want)
	}
}

// checkResetJob checks that the job of periods continues on the day to which it was reset.
func (o *openedStore) checkResetJob(n *fabric.Node) {
	ctx, stop := context.WithCancel(natstest.Within(o.t, nodetest.WaitTimeout))
	defer stop()

	var days []string
	err := o.job(n, "periods").EachPeriod(ctx, election.Every(24*time.Hour), func(_ context.Context, _ *election.Term, from, _ time.Time) error {
		days = append(days, from.UTC().Format(time.DateOnly))
		if len(days) == 2 {
			stop()
		}
		return nil
	})

	if want := []string{"2020-03-01", "2020-03-02"}; !slices.Equal(days, want) {
		o.t.Errorf("the job has run the days %v and returned %v, want %v", days, err, want)
	}
}

// A storedAccount is the state of the group "accounts" of testdata/storework.
type storedAccount struct {
	Orders int
	Last   struct{ Sequence uint64 }
}

// checkStates checks that the states are whole, that the postponed key waits for the rest of its
// day, and that its messages then count once.
func (o *openedStore) checkStates(n *fabric.Node) {
	ctx, stop := context.WithCancel(natstest.Within(o.t, nodetest.WaitTimeout))
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()

	cfg := consume.Config{Stream: "ORDERS", Group: "accounts", KeyToken: 2, State: true}
	checkStates := func(want string) error {
		states, err := consume.ListStates[storedAccount](ctx, n, cfg)
		return nodetest.ErrorUnless(err == nil && fmt.Sprint(states) == want, "the states are %v, %v; want %s", states, err, want)
	}
	const stored = "map[alice:{3 {5}} bob:{1 {2}}]"
	natstest.Check(o.t, checkStates(stored))

	member := natstest.Must(consume.Join(ctx, n, cfg))(o.t)
	running.Go(func() {
		err := member.HandleState(ctx, func(_ context.Context, m *consume.Message, a *storedAccount) error {
			a.Orders++
			a.Last.Sequence = m.Sequence
			return nil
		})
		if ctx.Err() == nil {
			o.t.Errorf("HandleState has returned early: %v", err)
		}
	})

	if isPostponed := time.Since(o.facts.At) < 23*time.Hour; isPostponed {
		time.Sleep(5 * time.Second) // long enough to handle a message and store its state
		natstest.Check(o.t, checkStates(stored))
		natstest.Check(o.t, consume.RetryKey(ctx, n, cfg, "bob"))
	}
	nodetest.Until(o.t, func() error { return checkStates("map[alice:{3 {5}} bob:{3 {6}}]") })
}

// checkConsumerGroup checks that the group handles only the waiting messages, and then retries the
// skipped one on request.
func (o *openedStore) checkConsumerGroup(n *fabric.Node) {
	ctx, stop := context.WithCancel(natstest.Within(o.t, nodetest.WaitTimeout))
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()

	var mu sync.Mutex // guards handled
	var handled []uint64
	cfg := consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2}
	member := natstest.Must(consume.Join(ctx, n, cfg))(o.t)
	running.Go(func() {
		err := member.Handle(ctx, func(_ context.Context, m *consume.Message) error {
			mu.Lock()
			defer mu.Unlock()
			handled = append(handled, m.Sequence)
			return nil
		})
		if ctx.Err() == nil {
			o.t.Errorf("Handle has returned early: %v", err)
		}
	})
	awaitHandled := func(want ...uint64) {
		nodetest.Until(o.t, func() error {
			mu.Lock()
			defer mu.Unlock()
			slices.Sort(handled)
			return nodetest.ErrorUnless(slices.Equal(handled, want), "the group has handled the messages %v, want %v", handled, want)
		})
	}

	awaitHandled(5, 6)
	natstest.Must(consume.RetrySkipped(ctx, n, cfg))(o.t)
	awaitHandled(2, 5, 6)
}
