package routine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/lock"
)

const (
	stepInterval = 500 * time.Millisecond
	jobInterval  = 2 * time.Second

	// longRunTime lets a job's first run last until its host has been lost, and has noticed that.
	longRunTime = 2 * lease
)

// A work is a program that every replica runs until ctx ends. It passes each unit that it gets, such
// as a term or a partition, to hold.
type work func(ctx context.Context, r *replica, hold holdFunc) error

// A holdFunc runs body, which reports its progress to the holding.
type holdFunc func(ctx context.Context, unit int, body func(*holding))

// A checkpoint is where a unit of work keeps its counter.
type checkpoint struct {
	get func(ctx context.Context) ([]byte, error)
	put func(ctx context.Context, value []byte) error
}

// A valueStore is a term or a task.
type valueStore interface {
	Get(ctx context.Context, key string) ([]byte, error)
	Put(ctx context.Context, key string, value []byte) error
}

func checkpointIn(store valueStore, key string) checkpoint {
	return checkpoint{
		get: func(ctx context.Context) ([]byte, error) { return store.Get(ctx, key) },
		put: func(ctx context.Context, value []byte) error { return store.Put(ctx, key, value) },
	}
}

// countUntilCanceled reads the counter and raises it in turn, so that each write is read back, by
// this holder or the next. The end of ctx does not interrupt a step.
func countUntilCanceled(ctx context.Context, h *holding, c checkpoint) {
	steps := []func(checkpoint){h.readCounter, h.raiseCounter}
	for i := 0; ctx.Err() == nil; i++ {
		steps[i%len(steps)](c)
		pause.For(ctx, stepInterval)
	}
}

func lead(ctx context.Context, r *replica, hold holdFunc) error {
	e, err := election.New(r.node, election.Config{Name: "billing"})
	if err != nil {
		return err
	}
	return e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
		hold(ctx, 0, func(h *holding) { countUntilCanceled(ctx, h, checkpointIn(term, "counter")) })
		return nil
	})
}

// leadWithStream keeps its counter in a fenced stream, through the connection of Node.JetStream.
func leadWithStream(ctx context.Context, r *replica, hold holdFunc) error {
	e, err := election.New(r.node, election.Config{Name: "invoices"})
	if err != nil {
		return err
	}
	js, err := r.node.JetStream(ctx)
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	stream, err := js.Stream(ctx, invoiceStream)
	if err != nil {
		return err
	}

	return e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
		hold(ctx, 0, func(h *holding) {
			publisher, err := election.FenceStream(h.held, js, term, invoiceStream, "invoices.fence")
			if err != nil {
				h.fail(err)
				return
			}
			countUntilCanceled(ctx, h, checkpointInStream(stream, publisher))
		})
		return nil
	})
}

func checkpointInStream(stream jetstream.Stream, publisher *election.StreamPublisher) checkpoint {
	const subject = "invoices.counter"
	return checkpoint{
		get: func(ctx context.Context) (value []byte, err error) {
			err = retryPlainCall(ctx, func(ctx context.Context) error {
				m, err := stream.GetLastMsgForSubject(ctx, subject)
				if errors.Is(err, jetstream.ErrMsgNotFound) {
					return nil
				}
				if err == nil {
					value = m.Data
				}
				return err
			})
			return value, err
		},
		put: func(ctx context.Context, value []byte) error {
			return onlyError(publisher.Publish(ctx, subject, value))
		},
	}
}

// runJob runs a short job again and again. A lost host would seldom meet such a run, so the first
// one can be long.
func runJob(ctx context.Context, r *replica, hold holdFunc) error {
	e, err := election.New(r.node, election.Config{Name: "backup"})
	if err != nil {
		return err
	}
	return e.Each(ctx, election.Every(jobInterval), func(ctx context.Context, term *election.Term, _ time.Time) error {
		hold(ctx, 0, func(h *holding) {
			c := checkpointIn(term, "counter")
			if r.hasLongRun.Swap(false) {
				run, cancel := context.WithTimeout(ctx, longRunTime)
				defer cancel()
				countUntilCanceled(run, h, c)
				return
			}

			h.readCounter(c)
			h.raiseCounter(c)
			pause.For(h.held, stepInterval)
		})
		return context.Cause(fabric.Held(ctx))
	})
}

// holdLock takes one lock again and again, so that the replicas have it in turn.
func holdLock(ctx context.Context, r *replica, hold holdFunc) error {
	locks, err := lock.New(r.node, lock.Config{})
	for err == nil {
		err = locks.Do(ctx, "shipping", func(ctx context.Context, _ *lock.Lock) error {
			hold(ctx, 0, func(h *holding) {
				h.step()
				pause.For(h.held, stepInterval)
			})
			return nil
		})

		// Unlike Lead, Do returns if the lease is lost. checkWork decides whether that was allowed.
		if err != nil && ctx.Err() == nil {
			r.monitor.noteFailure(r, fmt.Errorf("Locker.Do: %w", err))
			err = pause.For(ctx, stepInterval)
		}
	}
	return err
}

func runPartitions(ctx context.Context, r *replica, hold holdFunc) error {
	cfg := balance.Config{Group: "tenants", Partitions: partitions, Mode: balance.StrictIndex}
	return balance.Run(ctx, r.node, cfg, func(ctx context.Context, task *balance.Task) error {
		c := checkpointIn(task, fmt.Sprint("counter-", task.Index()))
		hold(ctx, task.Index(), func(h *holding) { countUntilCanceled(ctx, h, c) })
		return nil
	})
}
