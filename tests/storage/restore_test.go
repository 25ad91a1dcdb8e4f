package storage

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
)

// TestRestoreAfterAnEmptyStart restores a backup after the members have created a new bucket. They
// keep running, and every feature must continue from the backup once the tokens have been raised.
func TestRestoreAfterAnEmptyStart(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		linked := func(c *fabric.Config) { c.NATS = append(natstest.FastOptions(), nats.InProcessServer(s.Link())) }
		withMailbox := func(c *fabric.Config) { c.Mailbox.On = true }
		soon := func() context.Context { return natstest.Within(t, nodetest.WaitTimeout) }
		a, b := nodetest.Join(t, "", "a", linked, withMailbox), nodetest.Join(t, "", "b", linked)
		js := natstest.JetStream(t, s.Connect(natstest.FastOptions()...))
		observer := status.Config{Conn: s.Connect(natstest.FastOptions()...), Cluster: "t"}

		// The backup has a term with a long value, a held lock, a job's run, a pause, a message and
		// a drained member.
		billing := must(election.New(a, election.Config{Name: "billing"}))
		first := nodetest.Campaign(t, billing)
		long := strings.Repeat("checkpoint", 2000)
		natstest.Check(t, first.Put(soon(), "cursor", []byte(long)))
		oldLock := natstest.Must(must(lock.New(a, lock.Config{})).Acquire(soon(), "x"))(t)
		runs := 0
		nightly := must(election.New(b, election.Config{Name: "nightly"}))
		runNightly := func() {
			natstest.Must(nightly.Once(soon(), 12*time.Hour, func(context.Context, *election.Term) error { runs++; return nil }))(t)
		}
		runNightly()
		natstest.Must(nightly.PauseJob(soon(), 6*time.Hour, "maintenance"))(t)
		natstest.Check(t, b.SendMsg(soon(), &fabric.Message{To: "absent", Data: []byte("hello"), Mode: fabric.Durable}))
		crawl := natstest.Must(balance.Join(soon(), b, balance.Config{Group: "crawl", Mode: balance.Overlap, Workers: 2}))(t)
		natstest.Must(balance.Join(soon(), a, balance.Config{Group: "crawl", Mode: balance.Overlap, Workers: 2}))(t)
		natstest.Check(t, balance.Evict(soon(), a, "crawl", "b", nil))

		// It also has the position of a consumer group.
		natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
		handle := func(order string) (handled []string) {
			natstest.Must(js.Publish(soon(), "orders.ada", []byte(order)))(t)
			c := natstest.Must(consume.Join(soon(), a, consume.Config{Stream: "ORDERS", Group: "ship", KeyToken: 2}))(t)
			var mu sync.Mutex
			_ = c.Handle(natstest.Within(t, 20*time.Second), func(_ context.Context, m *consume.Message) error { // ends with its context
				mu.Lock()
				defer mu.Unlock()
				handled = append(handled, string(m.Data))
				return nil
			})
			natstest.Check(t, c.Leave(soon()))
			return handled
		}
		handle("before")

		backup := t.TempDir()
		copyStore(t, s, backup, s.StoreDir())
		copyStore(t, s, s.StoreDir(), t.TempDir())
		<-first.Context().Done()
		<-oldLock.Context().Done()
		_ = oldLock.Release(soon()) // it has been lost
		interim := nodetest.Campaign(t, billing)
		time.Sleep(time.Minute)
		copyStore(t, s, s.StoreDir(), backup)
		natstest.Check(t, fabric.Record(soon(), nodetest.Config("", "admin", linked), 0)) // the test server drops the history when it stops
		time.Sleep(30 * time.Second)
		raisedAt := time.Now()

		problems := natstest.Must(status.Read(soon(), observer))(t).Problems
		if len(problems) != 1 || problems[0].Code != status.CodeTokenGap {
			t.Fatalf("the problems are %+v, want only the gap", problems)
		}
		natstest.Must(fabric.RaiseTokens(soon(), nodetest.Config("", "admin", linked), nodetest.AdvisedToken(t, problems[0].Fix), false))(t)

		term := nodetest.Campaign(t, billing)
		if term.Token() <= interim.Token() || term.Number() != first.Number()+1 {
			t.Errorf("term %d has the token %d, want term %d with one above %d", term.Number(), term.Token(), first.Number()+1, interim.Token())
		}
		if got, err := term.Get(soon(), "cursor"); string(got) != long {
			t.Errorf("the value has %d bytes, want %d: %v", len(got), len(long), err)
		}
		time.Sleep(time.Minute) // b rejoins too
		if held := natstest.Must(must(lock.New(b, lock.Config{})).Acquire(soon(), "x"))(t); held.Token() <= interim.Token() {
			t.Errorf("the lock has the token %d, want one above %d", held.Token(), interim.Token())
		}
		if _, paused := errors.AsType[*election.PausedError](nightly.CheckPause(soon())); !paused {
			t.Error("the job is no longer paused")
		}
		natstest.Check(t, nightly.ResumeJob(soon()))
		runNightly()
		if runs != 1 {
			t.Errorf("the job has run %d times, want once", runs)
		}
		if m := natstest.Must(nodetest.Join(t, "", "absent", linked, withMailbox).Receive(soon()))(t); string(m.Data) != "hello" {
			t.Errorf("the durable message is %q, want hello", m.Data)
		} else {
			natstest.Check(t, m.Done(soon(), nil))
		}
		if got := crawl.Share().Workers; got != 0 {
			t.Errorf("the drained member has %d workers, want none", got)
		}
		if got := handle("after"); !slices.Equal(got, []string{"after"}) {
			t.Errorf("the consumer has handled %q, want only the new message", got)
		}
		if problems := natstest.Must(status.Read(soon(), observer))(t).Problems; len(problems) > 0 {
			t.Errorf("after the repair, the problems are %+v", problems)
		}

		// The copy of the backup's claim is no new term.
		var terms []uint64
		for e, err := range status.History(soon(), raisedAt, observer) {
			natstest.Check(t, err)
			if e.Type == status.Leader && e.Name == "billing" && e.Token != 0 {
				terms = append(terms, e.Token)
			}
		}
		if want := []uint64{term.Token()}; !slices.Equal(terms, want) {
			t.Errorf("the history has terms with the tokens %v, want %v", terms, want)
		}
	})
}
