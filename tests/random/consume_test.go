package random

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/consume"
)

const consumerGroup = "consumers"

// errInterrupted is the error of a handler that knows that the context of Handle has ended.
var errInterrupted = errors.New("the context of Handle has ended")

func consumers() *feature {
	return &feature{
		name:  "consumers",
		calls: 45,
		operations: []operation{
			{name: "consume", do: consumeStream},
			{name: "skip or retry", do: seldom(skipOrRetry), nestable: true},
			{name: "read lag", do: seldom(readLag), nestable: true},
			{name: "replay", do: seldom(replay)},
		},
		setUp:        func(r *run) { r.stream.create(r) },
		serve:        serveConsumer,
		keys:         []string{"o.consumers.", "d.consumers."},
		move:         func(operator *actor, p *process, away bool) { operator.setEvicted(consumerGroup, p, away) },
		offerWork:    func(a *actor) error { return a.run.stream.publishToEachPartition(a) },
		converged:    everyMessageIsHandled,
		advances:     everyPartitionAdvances,
		aroundReturn: redeployConsumers,
		stalled:      stalledConsumers,
	}
}

func (r *run) consumerConfig() consume.Config {
	cfg := consume.Config{Stream: inputStream, Group: consumerGroup, KeyToken: 3}
	if r.consumerPartitioned {
		cfg.PartitionToken = 2
		cfg.Partitions = streamPartitions
	}
	if r.consumerOutput {
		cfg.Output = consume.Output{Stream: outputStream, Progress: "progress"}
	}
	return cfg
}

func serveConsumer(a *actor) {
	a.run.hostOf(a.process).consumerSwitch.runWhileOn(a, func(a *actor) {
		a.takeTurn(&a.inConsumerGroup, a.runConsumer)
	})
}

// consumeStream often joins again at once, as a retry loop does. Messages arrive meanwhile.
func consumeStream(a *actor) {
	a.takeTurn(&a.inConsumerGroup, func() {
		for again := true; again; again = a.ctx.Err() == nil && a.chance(60) {
			a.concurrently(
				(*actor).runConsumer,
				func(a *actor) { a.repeat(func() { a.run.stream.publishSome(a) }) },
			)
		}
	})
}

func (a *actor) runConsumer() {
	cb := &callbacks{owner: "the consumer"}
	cfg := a.run.consumerConfig()
	cfg.Workers = 1 + a.below(4)
	cfg.Attempts = pick(a.dice, 1, 1, 2, 3)
	cfg.Backoff = 20 * time.Millisecond
	cfg.OnSkip = func(m *consume.Message, err error) {
		defer cb.enterWork(a, fmt.Sprint("OnSkip ", m.Sequence))()
		if errors.Is(err, errInterrupted) {
			failf("wrong skip: %s skips message %d, whose handler failed after the context of Handle had ended", a.label, m.Sequence)
		}
		a.run.stream.markSkipped(m.Sequence)
	}

	var c *consume.Consumer
	err := a.joiner().call("consume.Join", func(ctx context.Context) (err error) {
		c, err = consume.Join(ctx, a.node, cfg)
		return err
	})
	if err != nil {
		return
	}
	defer cb.end(a)

	handle := func(a *actor) { a.handleStream(c, cb) }
	leave := func(a *actor) {
		a.stay()
		c.Stats()
		a.callWith(cb, "Consumer.Leave", c.Leave)
	}
	switch n := a.below(10); {
	case a.patient || n < 5:
		handle(a)
	case n < 9:
		a.concurrently(handle, leave)
	default:
		leave(a)
	}
}

func (a *actor) handleStream(c *consume.Consumer, cb *callbacks) {
	pass := a.run.stream.currentPass()
	ctx, cancel := context.WithCancel(a.ctx)
	defer cancel()
	if !a.patient {
		pick(a.dice, a.pause, a.stay)() // a program may open its database first
		defer time.AfterFunc(a.between(50*time.Millisecond, a.run.lease), cancel).Stop()
	}

	err := a.callUntil(ctx, cb, "Consumer.Handle", func(handleCtx context.Context) error {
		return c.Handle(handleCtx, func(ctx context.Context, m *consume.Message) error {
			defer cb.enterWork(a, fmt.Sprintf("the handler (message %d, attempt %d)", m.Sequence, m.Attempt))()
			defer a.hold("key "+m.Key, m.Token, whileHeld(ctx))()
			a.run.stream.checkOrder(a, m)
			if a.run.consumerOutput {
				m.Publish("out."+m.Key, []byte(outputOf(m.Sequence, pass)))
			}

			err := a.behave(ctx)
			if !a.patient && a.chance(15) {
				cancel() // as a program does whose own output has failed
			}
			switch {
			case handleCtx.Err() != nil && a.chance(70):
				return errors.Join(errInterrupted, pick(a.dice, nil, consume.ErrPermanent))
			case err == nil:
				a.run.stream.markHandled(m.Sequence)
			case a.chance(10):
				return fmt.Errorf("%w: %w", err, pick(a.dice, consume.ErrPermanent, consume.ErrNotBegun))
			}
			return err
		})
	})
	a.checkReturn("Consumer.Handle", err)
}

func skipOrRetry(a *actor) {
	cfg := a.run.consumerConfig()
	seq := a.run.stream.recentSequence(a)
	a.callOneOf(map[string]func(context.Context) error{
		fmt.Sprint("consume.SkipMessage ", seq): func(ctx context.Context) error {
			a.run.stream.markSkipped(seq)
			return consume.SkipMessage(ctx, a.node, cfg, seq)
		},
		fmt.Sprint("consume.RetryMessage ", seq): func(ctx context.Context) error { return consume.RetryMessage(ctx, a.node, cfg, seq) },
		"consume.RetrySkipped":                   func(ctx context.Context) error { return errorOf(consume.RetrySkipped(ctx, a.node, cfg)) },
	})
}

func readLag(a *actor) {
	cfg := a.run.consumerConfig()
	a.callOneOf(map[string]func(context.Context) error{
		"consume.ReadLag":     func(ctx context.Context) error { return errorOf(consume.ReadLag(ctx, a.node, cfg)) },
		"consume.ListSkipped": func(ctx context.Context) error { return errorOf(consume.ListSkipped(ctx, a.node, cfg)) },
		"consume.ListGroups":  func(ctx context.Context) error { return errorOf(consume.ListGroups(ctx, a.node)) },
	})
}

// replay makes the group start again at the first message, unless it has members.
func replay(a *actor) {
	cfg := a.run.consumerConfig()
	a.run.stream.mayReplay.Store(true)
	a.callOneOf(map[string]func(context.Context) error{
		"consume.ResetGroup":  func(ctx context.Context) error { return errorOf(consume.ResetGroup(ctx, a.node, cfg)) },
		"consume.DeleteGroup": func(ctx context.Context) error { return consume.DeleteGroup(ctx, a.node, cfg) },
	})
}

func everyMessageIsHandled(actors []*actor) error {
	a := actors[0]
	ledger := &a.run.stream
	if err := ledger.checkHandled(); err != nil {
		repeatEvictions(actors, consumerGroup)
		return err
	}

	return a.call("consume.ReadLag", func(ctx context.Context) error {
		lag, err := consume.ReadLag(ctx, a.node, a.run.consumerConfig())
		if err != nil || lag.Behind > 0 {
			return fmt.Errorf("the stored progress is %d messages behind: %v", lag.Behind, err)
		}
		return ledger.checkOutputs(ctx, a.run)
	})
}

// everyPartitionAdvances expects that a member's connection for the stream leaves a server that is
// cut off: "A server without routes" in docs/reference/servers.md.
func everyPartitionAdvances(actors []*actor) error {
	a := actors[0]
	r := a.run
	if r.mayReturnToCutOffServer() {
		return skippedCheck("a group's connection can return to the server that is cut off")
	}

	if err := r.stream.checkHandled(); err != nil {
		return err
	}
	time.Sleep(consume.DefaultSaveEvery) // the outputs are stored with the progress
	ctx, cancel := context.WithTimeout(a.ctx, r.lease)
	defer cancel()
	return r.stream.checkOutputs(ctx, r)
}

func stalledConsumers(s *stoppage) []string {
	if s.run.stream.checkHandled() != nil {
		return []string{consumerGroup}
	}
	return nil
}
