//go:build unix

package tests

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const (
	consumeGroup = "billing"
	// produceInterval is the time between two messages. It is long enough for the smallest disk of a campaign.
	produceInterval = 40 * time.Millisecond
)

var nemesisPartitioned = flag.Bool("nemesis.partitioned", false, "let the consume group read a partitioned stream")

// A consumeWorkload feeds the consume group of the nemesis, and acts as its operator.
type consumeWorkload struct {
	nm    *nemesis
	js    jetstream.JetStream
	stuck []uint64 // messages that hang or fail until the operator skips them at the end
	stop  func()   // ends the producer and the operators
}

// consumeConfig returns the consume.Config of the members as JSON, or nil if this run has no consume group. Faults that
// destroy acknowledged messages make the streams useless as evidence.
func consumeConfig() json.RawMessage {
	if *unsynced || faultIsNamed("flip-bit") || faultIsNamed("flip-claim") || faultIsNamed("restore") {
		return nil
	}
	cfg := map[string]any{"Stream": "ORDERS", "Group": consumeGroup, "KeyToken": 2, "Output": consume.Output{Stream: "BILLS", Progress: "bills.progress"}}
	cfg["State"] = true
	if *nemesisPartitioned {
		cfg["PartitionToken"], cfg["KeyToken"] = 2, 3
	}
	return must(json.Marshal(cfg))
}

// newConsumeWorkload creates the streams.
func newConsumeWorkload(nm *nemesis) *consumeWorkload {
	nc := natstest.Dial(nm.t, nm.c.RegionURL(nodetest.HomeRegion), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	w := &consumeWorkload{nm: nm, js: natstest.JetStream(nm.t, nc)}
	input := jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}, Replicas: 3}
	if *nemesisPartitioned {
		input.SubjectTransform = &jetstream.SubjectTransformConfig{Source: "orders.*", Destination: "orders.{{partition(48,1)}}.{{wildcard(1)}}"}
	}
	natstest.CreateStream(nm.t, w.js, input)
	natstest.CreateStream(nm.t, w.js, jetstream.StreamConfig{Name: "BILLS", Subjects: []string{"bills.>"}, Replicas: 3, AllowAtomicPublish: true, AllowRollup: true, AllowMsgTTL: true})
	return w
}

// start publishes the messages that stay stuck, and starts the producer and two operators.
func (w *consumeWorkload) start(seed uint64) {
	t := w.nm.t
	for i, script := range []handlerScript{{Hang: true}, {Hang: true}, {Hang: true}, {FailUntil: math.MaxInt64}, {FailUntil: math.MaxInt64}} {
		nodetest.Until(t, func() error {
			seq, err := w.publish(t.Context(), fmt.Sprint("stuck", i), script, jetstream.WithMsgID(fmt.Sprint("stuck", i)))
			if err == nil {
				w.stuck = append(w.stuck, seq)
			}
			return err
		})
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	w.stop = func() { cancel(); wg.Wait() }
	t.Cleanup(w.stop)
	wg.Go(func() { w.produce(ctx, rand.New(rand.NewPCG(seed, 3))) })
	for i := range uint64(2) {
		wg.Go(func() {
			for rng := rand.New(rand.NewPCG(seed, 4+i)); ctx.Err() == nil; pause.For(ctx, 500*time.Millisecond) {
				w.skipAndRetry(ctx, rng, fmt.Sprint("poison", i))
			}
		})
	}
}

// publish stores a message. After an error it may still be stored: the checker reads the stream to find out.
func (w *consumeWorkload) publish(ctx context.Context, key string, script handlerScript, opts ...jetstream.PublishOpt) (seq uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	ack, err := w.js.Publish(ctx, "orders."+key, must(json.Marshal(script)), opts...)
	if err != nil {
		return 0, err
	}
	return ack.Sequence, nil
}

// produce publishes messages until ctx ends. Most succeed at once. Some fail twice, some are
// postponed, some are slow enough to be still running when their partition moves, and some wait
// behind the messages that need the operator.
func (w *consumeWorkload) produce(ctx context.Context, rng *rand.Rand) {
	for ; ctx.Err() == nil; pause.For(ctx, produceInterval) {
		key, script := fmt.Sprint("key", rng.IntN(100)), handlerScript{}
		switch n := rng.IntN(100); {
		case n < 5:
			script.FailAttempts = 2
		case n < 10:
			key, script.Sleep = fmt.Sprint("slow", rng.IntN(30)), time.Second
		case n < 15:
			key = fmt.Sprint("poison", rng.IntN(2))
		case n < 17:
			key = fmt.Sprint("stuck", rng.IntN(len(w.stuck)))
		case n < 22:
			key = fmt.Sprint("paused", rng.IntN(30))
			script.PostponeUntil = sharedClock() + int64(3*time.Second)
			script.Sleep = time.Duration(rng.IntN(2)) * 300 * time.Millisecond // long enough for a straggler
		}
		_, _ = w.publish(ctx, key, script)
	}
}

// skipAndRetry publishes a message that fails for two seconds, asks to skip it at a random moment, and then asks to retry
// it. So some requests come just after the message has succeeded. Any step may fail during a fault.
func (w *consumeWorkload) skipAndRetry(ctx context.Context, rng *rand.Rand, key string) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	node, err := fabric.Join(ctx, nodetest.Config(w.nm.c.URL(), fabric.PID("operator-"+key), passive))
	if err != nil {
		return
	}
	defer node.Leave(ctx)
	fixedAt := sharedClock() + int64(2*time.Second)
	seq, err := w.publish(ctx, key, handlerScript{FailUntil: fixedAt})
	if err != nil {
		return
	}
	pause.For(ctx, time.Duration(rng.Int64N(int64(4*time.Second))))
	cfg := consume.Config{Group: consumeGroup}
	_ = consume.SkipMessage(ctx, node, cfg, seq)
	pause.For(ctx, time.Duration(fixedAt-sharedClock()))
	requested := sharedClock()
	if consume.RetryMessage(ctx, node, cfg, seq) == nil {
		w.nm.log.add("operator", nemesisRecord{Kind: "retried", At: requested, N: seq})
	}
}

func passive(c *fabric.Config) { c.Passive = true }

// moveThenLapse moves partitions while handlers are busy, and then cuts all members off for longer than their leases. The
// handlers return while the leases have lapsed. Nobody can take over, so the members resume with the same incarnations.
func (nm *nemesis) moveThenLapse() (heal func()) {
	m := nm.pickMember()
	m.signal(syscall.SIGTERM)
	m.awaitSuccess(nodetest.WaitTimeout)
	if w := nm.consumers; w != nil {
		began := sharedClock()
		script := handlerScript{BlockUntil: began + int64(40*time.Second)}
		for i := range 40 {
			_, _ = w.publish(nm.t.Context(), fmt.Sprint("moving", i), script)
		}
		w.awaitCalls(30, func(c handlerCall) bool { return c.began > began && strings.HasPrefix(c.key, "moving") })
		nm.start(m)
		w.awaitCalls(3, func(c handlerCall) bool { return c.process == m.process() })
	} else {
		nm.start(m)
	}
	return disturbProxies(nm.memberProxies(), (*natstest.Proxy).Cut)
}

// awaitCalls waits until n handler calls match, but at most for 15 s.
func (w *consumeWorkload) awaitCalls(n int, match func(handlerCall) bool) {
	for ctx := natstest.Within(w.nm.t, 15*time.Second); ctx.Err() == nil; pause.For(ctx, 200*time.Millisecond) {
		if len(slices.DeleteFunc(w.nm.log.consumeHistory().calls, func(c handlerCall) bool { return !match(c) })) >= n {
			return
		}
	}
}

// finish is called when the last fault has ended. It waits for the healthy keys, skips the stuck messages, and waits for
// the rest. It returns the deadline for the healthy keys.
func (w *consumeWorkload) finish() (deadline int64) {
	t := w.nm.t
	w.stop()
	limit := consumeRecovery
	if *nemesisFor == 0 { // other tests run at the same time
		limit += 20 * time.Second
	}
	deadline = sharedClock() + int64(limit)
	awaitOutputs := func(end int64, onlyHealthy bool) []error {
		for ; ; pause.For(t.Context(), time.Second) {
			h := w.history(deadline)
			if onlyHealthy {
				h.inputs = h.healthyInputs()
			}
			if missing := h.missing(); len(missing) == 0 || sharedClock() > end {
				return missing
			}
		}
	}
	if missing := awaitOutputs(deadline, true); len(missing) > 0 {
		t.Errorf("consume: %d messages of healthy keys still wait %v after the last fault; the first: %v", len(missing), limit, missing[0])
	}
	node := nodetest.Join(t, w.nm.c.URL(), "operator", passive)
	for _, seq := range w.stuck {
		if err := consume.SkipMessage(natstest.Within(t, consumeRecovery), node, consume.Config{Group: consumeGroup}, seq); err != nil {
			t.Errorf("a stuck message cannot be skipped: %v", err)
			break
		}
	}
	awaitOutputs(sharedClock()+int64(limit), false) // check reports what is missing
	return deadline
}

// history reads both streams, and adds them to what the members have logged.
func (w *consumeWorkload) history(deadline int64) consumeHistory {
	var inputs []inputMessage
	var outputs []uint64
	for _, m := range w.readStream("ORDERS", "orders.>") {
		in := inputMessage{seq: must(m.Metadata()).Sequence.Stream, key: m.Subject()[strings.LastIndexByte(m.Subject(), '.')+1:]}
		natstest.Check(w.nm.t, json.Unmarshal(m.Data(), &in.script))
		inputs = append(inputs, in)
	}
	for _, m := range w.readStream("BILLS", "bills.of.*") {
		outputs = append(outputs, natstest.Must(strconv.ParseUint(string(m.Data()), 10, 64))(w.nm.t))
	}
	h := w.nm.log.consumeHistory()
	h.inputs, h.outputs, h.deadline = inputs, outputs, deadline
	if slices.ContainsFunc(w.nm.windows, func(f faultWindow) bool { return f.kind == "bucket-deleted" }) {
		h.retries = nil // requests are stored in the bucket
	}
	return h
}

// readStream returns the messages of a stream that match filter.
func (w *consumeWorkload) readStream(name, filter string) (msgs []jetstream.Msg) {
	nodetest.Until(w.nm.t, func() error {
		ctx, cancel := context.WithTimeout(w.nm.t.Context(), 5*time.Second)
		defer cancel()
		cons, err := w.js.CreateConsumer(ctx, name, jetstream.ConsumerConfig{
			FilterSubject: filter, AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true, Replicas: 1, InactiveThreshold: 5 * time.Second,
		})
		if err != nil {
			return err
		}
		defer w.js.DeleteConsumer(ctx, name, cons.CachedInfo().Name)
		msgs = nil
		want := int(cons.CachedInfo().NumPending)
		if want == 0 {
			return nil
		}
		batch, err := cons.Fetch(want, jetstream.FetchMaxWait(10*time.Second))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			msgs = append(msgs, m)
		}
		return nodetest.ErrorUnless(len(msgs) == want, "got %d of %d messages of %s: %v", len(msgs), want, name, batch.Error())
	})
	return msgs
}

// check checks the complete history, after the members have stopped.
func (w *consumeWorkload) check(deadline int64) {
	t, h := w.nm.t, w.history(deadline)
	if err := h.check(); err != nil {
		t.Errorf("consume:\n%v", err)
	}
	w.checkTotals(h)
	retried := 0
	for seq := range h.skips {
		if slices.Contains(h.outputs, seq) {
			retried++
		}
	}
	t.Logf("consume: %d messages, %d handler calls, %d outputs; %d skipped, %d of them handled later", len(h.inputs), len(h.calls), len(h.outputs), len(h.skips), retried)
	if len(h.outputs) < 50 || len(h.skips) < len(w.stuck) {
		t.Error("consume: too few messages were handled or skipped to show anything")
	}
}
