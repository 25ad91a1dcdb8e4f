package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A deletionTarget is what one row of TestDeletionsRefuseWhatIsInUse tries to delete.
type deletionTarget struct {
	*deletionScene
	row        deletionRow
	fabricName string
	name       string // of the target, and the PID of its user
	check      func()
}

func (d *deletionTarget) errorf(format string, args ...any) {
	d.t.Helper()
	d.t.Errorf("%s: %s", d.row.name, fmt.Sprintf(format, args...))
}

func (d *deletionTarget) userConfig() fabric.Config {
	return d.config(d.fabricName, d.name, d.userLink)
}

func (d *deletionTarget) operatorConfig() fabric.Config {
	return d.config(d.fabricName, "tool", d.operatorLink)
}

// eventually retries f until it succeeds, or reports its error after two minutes.
func (d *deletionTarget) eventually(f func(context.Context) error) {
	d.t.Helper()
	for began := time.Now(); d.t.Context().Err() == nil; time.Sleep(250 * time.Millisecond) {
		err := f(natstest.Within(d.t, 2*time.Second))
		if err == nil {
			return
		}
		if time.Since(began) > 2*time.Minute {
			d.errorf("%v", err)
			return
		}
	}
}

// sendNumbers sends a number every second, and retries each until it is accepted. finish sends a
// last one, which shows that the target still works, and returns them all.
func (d *deletionTarget) sendNumbers(send func(ctx context.Context, number string) error) (finish func() []string) {
	var sent []string
	sendNext := func() {
		number := strconv.Itoa(len(sent))
		d.eventually(func(ctx context.Context) error { return send(ctx, number) })
		sent = append(sent, number)
	}
	stop := d.background(func(ctx context.Context) {
		for ctx.Err() == nil {
			sendNext()
			time.Sleep(time.Second)
		}
	})
	return func() []string {
		stop()
		sendNext()
		return sent
	}
}

// useMailbox runs a member that sends durable messages to itself.
func useMailbox(d *deletionTarget) (check func()) {
	cfg := d.userConfig()
	cfg.Mailbox.On = true
	node := d.join(cfg)
	var handled sync.Map
	d.background(func(ctx context.Context) {
		node.Handle(ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
			handled.Store(string(m.Data), true)
			return nil, nil
		})
	})
	finish := d.sendNumbers(func(ctx context.Context, number string) error {
		return node.SendMsg(ctx, &fabric.Message{To: node.PID(), Mode: fabric.Durable, Data: []byte(number)})
	})

	// A member recreates what was deleted, also by a call that has then failed.
	mailbox := natstest.Must(d.js.Consumer(d.ctx(), d.mailStream(), "mb-"+d.name))(d.t)
	created := mailbox.CachedInfo().Created

	return func() {
		sent := finish()
		d.eventually(func(ctx context.Context) error {
			for _, number := range sent {
				if _, ok := handled.Load(number); !ok {
					return fmt.Errorf("message %s of %d is lost", number, len(sent))
				}
			}
			info, err := mailbox.Info(ctx)
			if err == nil && info.Created.Sub(created) > time.Second {
				return errors.New("the mailbox was deleted and recreated")
			}
			return err
		})
	}
}

func (d *deletionTarget) mailStream() string { return "fab_" + d.fabricName + "_production_mail" }

// useOldMailStream stores a message for an absent process, in a stream that must be renewed.
func useOldMailStream(d *deletionTarget) (check func()) {
	node := d.join(d.userConfig())
	natstest.Check(d.t, fabric.CreateMailboxes(d.ctx(), d.userConfig()))
	cfg := natstest.Stream(d.t, d.js, d.mailStream()).CachedInfo().Config
	cfg.FirstSeq = 1 << 25
	natstest.DeleteStream(d.t, d.js, cfg.Name)
	stream := natstest.CreateStream(d.t, d.js, cfg)
	natstest.Check(d.t, fabric.CreateMailboxes(d.ctx(), d.userConfig(), "absent"))
	send := func(ctx context.Context) error {
		return node.SendMsg(ctx, &fabric.Message{To: "absent", Mode: fabric.Durable})
	}
	natstest.Check(d.t, send(d.ctx()))

	return func() {
		d.eventually(func(ctx context.Context) error {
			_, err := stream.GetMsg(ctx, cfg.FirstSeq)
			return err
		})
		d.eventually(send)
	}
}

// useConsumerGroup runs a member that stores one output for each message. One partition is much
// cheaper than the 64 of a stream without partitions.
func useConsumerGroup(d *deletionTarget) (check func()) {
	input := "orders.0." + d.name
	outputs := "bills." + d.name + ".out."
	member := natstest.Must(consume.Join(d.ctx(), d.join(d.userConfig()), consume.Config{
		Stream: "ORDERS", Group: d.name, KeyToken: 3, PartitionToken: 2, Partitions: 1,
		Output: consume.Output{Stream: "BILLS", Progress: "bills." + d.name + ".progress"},
	}))(d.t)
	d.background(func(ctx context.Context) {
		member.Handle(ctx, func(_ context.Context, m *consume.Message) error {
			if m.Key == d.name {
				m.Publish(outputs+string(m.Data), nil)
			}
			return nil
		})
	})
	finish := d.sendNumbers(func(ctx context.Context, number string) error {
		_, err := d.js.Publish(ctx, input, []byte(number), jetstream.WithMsgID(input+"."+number))
		return err
	})
	bills := natstest.Stream(d.t, d.js, "BILLS")

	return func() {
		sent := finish()
		d.eventually(func(ctx context.Context) error {
			info, err := bills.Info(ctx, jetstream.WithSubjectFilter(outputs+"*"))
			if err != nil {
				return err
			}
			for _, number := range sent {
				if n := info.State.Subjects[outputs+number]; n != 1 {
					return fmt.Errorf("message %s of %d has %d outputs, want 1", number, len(sent), n)
				}
			}
			return nil
		})
	}
}

// A valueStore is a term of an election, or a task of a balance group.
type valueStore interface {
	Get(ctx context.Context, key string) ([]byte, error)
	Put(ctx context.Context, key string, value []byte) error
}

// storeValue stores a value through the store that current holds. check reads it back through the
// store of that time, and writes again.
func (d *deletionTarget) storeValue(current *atomic.Value) (check func()) {
	put := func(ctx context.Context) error {
		store, ok := current.Load().(valueStore)
		if !ok {
			return errors.New("the work has not begun")
		}
		return store.Put(ctx, "cart", []byte("apple"))
	}
	d.eventually(put)

	return func() {
		d.eventually(func(ctx context.Context) error {
			value, err := current.Load().(valueStore).Get(ctx, "cart")
			if string(value) != "apple" {
				return fmt.Errorf("the stored value is %q, %v, want apple", value, err)
			}
			return put(ctx)
		})
	}
}

func useBalanceGroup(d *deletionTarget) (check func()) {
	node := d.join(d.userConfig())
	var current atomic.Value
	d.background(func(ctx context.Context) {
		balance.Run(ctx, node, balance.Config{Group: d.name, Mode: balance.StrictIndex, SharedKeys: true}, func(ctx context.Context, task *balance.Task) error {
			current.Store(task)
			<-ctx.Done()
			return ctx.Err()
		})
	})
	return d.storeValue(&current)
}

// useElection keeps one term through the event, because only a leader protects an election.
func useElection(d *deletionTarget) (check func()) {
	e := natstest.Must(election.New(d.join(d.userConfig()), election.Config{Name: d.name, HoldOnSuspend: true}))(d.t)
	var current atomic.Value
	d.background(func(ctx context.Context) {
		e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
			current.Store(term)
			<-ctx.Done()
			return ctx.Err()
		})
	})
	return d.storeValue(&current)
}

// useJob follows a job that is between two runs, so that nobody holds its claim.
func useJob(d *deletionTarget) (check func()) {
	cfg := d.userConfig()
	cfg.PID += "-host"
	e := natstest.Must(election.New(d.join(cfg), election.Config{Name: d.name}))(d.t)
	first := natstest.Must(e.RunNow(d.ctx(), func(context.Context, *election.Term) error { return nil }))(d.t)
	d.background(func(ctx context.Context) {
		e.Each(ctx, election.Every(24*time.Hour), func(context.Context, *election.Term, time.Time) error { return nil })
	})
	cfg.PID = "observer"
	cfg.Passive = true
	observed := natstest.Must(election.New(d.join(cfg), election.Config{Name: d.name}))(d.t)

	return func() {
		d.eventually(func(ctx context.Context) error {
			runs, err := observed.Runs(ctx)
			if !slices.ContainsFunc(runs, func(r election.Run) bool { return r.Began.Equal(first.Began) }) {
				return fmt.Errorf("the runs are %v, %v, want the first among them", runs, err)
			}
			_, err = observed.AskRun(ctx)
			return err
		})
	}
}

func useJobAndGroup(d *deletionTarget) (check func()) {
	checkJob := useJob(d)
	checkGroup := useBalanceGroup(d)
	return func() {
		checkJob()
		checkGroup()
	}
}

// useServer starts nothing, because the other rows use all servers.
func useServer(d *deletionTarget) (check func()) {
	return func() {
		d.eventually(func(ctx context.Context) error {
			_, err := d.js.CreateStream(ctx, jetstream.StreamConfig{Name: d.name, Replicas: memcluster.Size})
			return err
		})
	}
}
