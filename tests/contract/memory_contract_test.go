package contract

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
	"weak"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	// memoryCallTimeout ends the calls that NATS does not answer.
	memoryCallTimeout = 200 * time.Millisecond
	// memoryLease must outlast the rows before election.Step. In an outage, a step waits for a
	// whole lease while all background work retries, so a longer lease makes the test slow.
	memoryLease = 3 * time.Minute
)

// A memorySituation is a column of TestCallsKeepNoArguments.
type memorySituation struct {
	name           string
	begin, end     func(*memoryFabric) // called around each row; may be nil
	callsSucceed   bool                // except those of memoryCall.keepFailure
	illegalStrings bool
}

var memorySituations = []memorySituation{
	{name: "online", callsSucceed: true},
	{name: "with illegal names", illegalStrings: true},
	// Links keep their messages for retransmission.
	{name: "the receiver is silent", begin: func(f *memoryFabric) { f.linkOfB.Cut() }, end: (*memoryFabric).heal},
	// Calls give up on writes that are still in flight.
	{name: "the server is silent", begin: func(f *memoryFabric) { f.linkOfA.CutReplies() }, end: (*memoryFabric).heal},
	// Messages wait in the offline buffer.
	{name: "offline", begin: func(f *memoryFabric) { f.linkOfA.Sever() }},
}

// TestCallsKeepNoArguments checks the rule under "Arguments" in the comment of package fabric. When
// a call has returned, nothing may point to its arguments: neither the library, nor a result, an
// error, a log record or a span.
func TestCallsKeepNoArguments(t *testing.T) {
	natstest.Long(t)
	for _, situation := range memorySituations {
		natstest.RunBubble(t, situation.name, func(t *testing.T, s *natstest.Server) {
			f := newMemoryFabric(t, s)
			for _, row := range memoryRows {
				if row.name == "election.Step" && !f.term.Valid() {
					t.Error("the term has ended before the last rows, want it valid: raise memoryLease")
				}
				if situation.begin != nil {
					situation.begin(f)
					synctest.Wait()
				}
				c := &memoryCall{memoryFabric: f, illegalStrings: situation.illegalStrings}
				c.run(row)

				if kept := c.reachable(); len(kept) > 0 {
					t.Errorf("%s keeps %q, want none of its arguments", row.name, kept)
				}
				if situation.callsSucceed && c.err != nil {
					t.Errorf("%s: got %v, want nil, or the row may miss what a success keeps", row.name, c.err)
				}
				runtime.KeepAlive(c.results)

				if situation.end != nil {
					situation.end(f)
					time.Sleep(memoryCallTimeout) // for the retransmissions
				}
			}
		})
	}
}

// A memoryCall is one cell of TestCallsKeepNoArguments.
type memoryCall struct {
	*memoryFabric
	loan

	ctx     context.Context
	results []any
	err     error // the last one that keep has got
}

// run calls row twice. A cache keeps the first call's string, and an assignment to a map replaces
// the stored key by the second call's.
func (c *memoryCall) run(row memoryRow) {
	for range 2 {
		ctx, cancel := context.WithTimeout(c.t.Context(), memoryCallTimeout)
		c.ctx = ctx
		row.call(c)
		cancel()
	}
	synctest.Wait()
}

// keep keeps the results of a call reachable, so that they must not point to its arguments.
func (c *memoryCall) keep(results ...any) {
	c.results = append(c.results, results...)
	for _, result := range results {
		if err, ok := result.(error); ok {
			c.err = err
		}
	}
}

// keepFailure is keep for a call that may fail even if all is well.
func (c *memoryCall) keepFailure(results ...any) { c.results = append(c.results, results...) }

// A loan makes arguments, and finds out through weak pointers which of them are still reachable.
type loan struct {
	illegalStrings bool // each string begins with a space, which no name may
	arguments      []lentArgument
}

type lentArgument struct {
	text        string
	isReachable func() bool
}

// lend watches the allocation that p points into.
func lend[T any](l *loan, text string, p *T) *T {
	pointer := weak.Make(p)
	l.arguments = append(l.arguments, lentArgument{text: text, isReachable: func() bool { return pointer.Value() != nil }})
	return p
}

func (l *loan) bytes(text string) []byte {
	const minSize = 32 // the runtime packs tiny objects into one allocation
	b := append(make([]byte, 0, max(len(text), minSize)), text...)
	lend(l, text[:min(len(text), minSize)], &b[0])
	return b
}

// str returns a string that points into a buffer, as those of Fiber do.
func (l *loan) str(text string) string {
	if l.illegalStrings {
		text = " " + text
	}
	return unsafe.String(&l.bytes(text)[0], len(text))
}

func (l *loan) pid(text string) fabric.PID { return fabric.PID(l.str(text)) }

func (l *loan) data() []byte { return l.bytes("data") }

// largeData is sent in parts.
func (l *loan) largeData() []byte { return l.bytes(strings.Repeat("large", 250_000)) }

func (l *loan) header() nats.Header {
	values := []string{l.str("header value")}
	lend(l, "header values", &values[0])
	return nats.Header{l.str("Header-Key"): values}
}

// message returns a message with the receiver and the mode of m, in which everything is lent.
func (l *loan) message(m fabric.Message) *fabric.Message {
	if m.To != "" {
		m.To = l.pid(string(m.To))
	}
	if m.Topic != "" {
		m.Topic = l.str(m.Topic)
	}
	m.Type = l.str("Type")
	m.Header = l.header()
	m.Data = l.data()
	return lend(l, "message", &m)
}

func (l *loan) natsMsg(subject string) *nats.Msg {
	return lend(l, "message", &nats.Msg{Subject: l.str(subject), Header: l.header(), Data: l.data()})
}

// reachable returns the texts of the arguments that something still points to.
func (l *loan) reachable() (texts []string) {
	for range 2 { // a sync.Pool keeps its contents for one more collection
		runtime.GC()
		texts = nil
		for _, argument := range l.arguments {
			if argument.isReachable() {
				texts = append(texts, argument.text)
			}
		}
		if texts == nil {
			return nil
		}
	}
	slices.Sort(texts)
	return slices.Compact(texts)
}

// memoryExemptions are the calls, or packages of calls, that take such an argument and need no row.
var memoryExemptions = map[string]string{
	"embedded":          "the rule leaves it out: it sets a process up",
	"fabric/login":      "the rule leaves it out: it sets a process up",
	"fabric/fabrictest": "the rule leaves it out: it sets a test up",

	"consume.ReadState":          "its key only becomes a part of a new subject",
	"consume.Consumer.ReadState": "its key only becomes a part of a new subject",

	"balance.KeyOf":          "the rule leaves it out: it reads a received message",
	"fabric/middleware.ByID": "the rule leaves it out: it reads a received message",
	"fabric/typed.Decode":    "the rule leaves it out: it reads a received message",
	"fabric/typed.Mux.Serve": "the rule leaves it out: it reads a received message",

	"fabric/typed.Raw.Marshal":              "the rule leaves it out: it belongs to a codec",
	"fabric/typed.Raw.Unmarshal":            "the rule leaves it out: it belongs to a codec",
	"fabric/typed.JSON.Marshal":             "the rule leaves it out: it belongs to a codec",
	"fabric/typed.JSON.Unmarshal":           "the rule leaves it out: it belongs to a codec",
	"fabric/typed.Gob.Marshal":              "the rule leaves it out: it belongs to a codec",
	"fabric/typed.Gob.Unmarshal":            "the rule leaves it out: it belongs to a codec",
	"fabric/typed/protobuf.Codec.Marshal":   "the rule leaves it out: it belongs to a codec",
	"fabric/typed/protobuf.Codec.Unmarshal": "the rule leaves it out: it belongs to a codec",

	"status/probe.Process.ServeHTTP": "only net/http calls it",
	"status/web.Page.ServeHTTP":      "only net/http calls it",
	"fabric.ChangeOf":                "its parameter has an internal type",
}

// typesWithoutLoan are the parameters that need no row. A call with any other needs one, so that a
// new type is not overlooked.
var typesWithoutLoan = slices.Concat(
	// Values without pointers to the caller's memory.
	strings.Fields("bool int int64 uint64 time.Duration time.Time reflect.Type"),
	// What the rule leaves out, beside functions and each Config.
	strings.Fields("context.Context error fabric.Scope election.Run"),
	// Objects that are meant to be shared.
	strings.Fields(`fabric.Node election.Term election.Schedule fabric/typed.Mux fabric/middleware.Node
		fabric/middleware.Handler fabric/middleware.Sender middleware.Handler middleware.Sender ...Inbound ...Outbound
		consume.Handler metric.MeterProvider ...prometheus.Collector`),
)

func takesLoan(f publicFunc) bool {
	isLoan := func(param string) bool {
		leftOut := strings.HasPrefix(param, "func(") || strings.HasSuffix(param, ".Config")
		return !leftOut && !slices.Contains(typesWithoutLoan, param)
	}
	return !f.isField && slices.ContainsFunc(f.params, isLoan)
}

func TestMemoryContractIsComplete(t *testing.T) {
	natstest.Gate(t)
	var rows []string
	for _, row := range memoryRows {
		rows = append(rows, row.name)
	}
	checkTableIsComplete(t, publicFuncs(t), "memoryRows", rows, memoryExemptions, takesLoan)
}
