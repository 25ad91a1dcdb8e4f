package fabric

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startMembers starts nodes with separate connections. Each has all of them in its view.
func startMembers(t testing.TB, mod func(*transportConfig), pids ...PID) (v *fakeView, all map[PID]*Node) {
	t.Helper()
	s := startServer(t)
	return startMembersOn(t, func() *nats.Conn { return connect(t, s) }, mod, pids...)
}

// startMembersOn is like startMembers, with connections from dial.
func startMembersOn(t testing.TB, dial func() *nats.Conn, mod func(*transportConfig), pids ...PID) (v *fakeView, all map[PID]*Node) {
	t.Helper()
	v = viewWith(pids...)
	all = make(map[PID]*Node)
	for _, pid := range pids {

		all[pid] = startNode(t, dial(), pid, v, mod)
	}
	return v, all
}

// serveQueries makes n reply with its PID and the query. It replies with an error to "fail <pid>", and not
// at all to "mute <pid>".
func serveQueries(t testing.TB, n *Node) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	t.Cleanup(func() { cancel(); <-done })
	me := n.transport.cfg.pid
	go func() {
		defer close(done)
		for m, err := range n.Messages(ctx) {
			switch {
			case err != nil || !m.IsRequest() || string(m.Data) == "mute "+string(me):
			case string(m.Data) == "fail "+string(me):
				n.transport.handlers.finish(m, nil, &RemoteError{Code: "E1", Message: "no"})
			default:
				n.transport.handlers.finish(m, append([]byte(me+" "), m.Data...), nil)
			}
		}
	}()
}

// A gatherResult is what a Gather has yielded: the sorted PIDs that replied, and the error of each PID that
// failed.
type gatherResult struct {
	answered []PID
	failed   map[PID]error
	last     error
}

func gather(t testing.TB, ctx context.Context, n *Node, q Query, text string) (h gatherResult) {
	t.Helper()
	h.failed = make(map[PID]error)
	for m, err := range n.Gather(ctx, q, []byte(text)) {
		if h.last != nil {
			t.Errorf("after the last error %v came %v, %v", h.last, m, err)
		}
		switch u, ok := errors.AsType[Undeliverable](err); {
		case err == nil:
			if string(m.Data) != string(m.From)+" "+text || m.To != n.transport.cfg.pid || m.Topic != q.Topic {
				t.Errorf("answer %+v", m)
			}
			h.answered = append(h.answered, m.From)
		case ok:
			if h.failed[u.To] != nil {
				t.Errorf("%s failed twice: %v, %v", u.To, h.failed[u.To], err)
			}
			h.failed[u.To] = u.Err
		default:
			h.last = err
		}
	}
	slices.Sort(h.answered)
	return h
}

// checkReplies checks that exactly pids have replied, and that h has no errors left.
func (h gatherResult) checkReplies(t testing.TB, pids ...PID) {
	t.Helper()
	if !slices.Equal(h.answered, pids) || len(h.failed) > 0 || h.last != nil {
		t.Errorf("heard %v, want the answers of %v", h, pids)
	}
}

// takeFailed removes and returns the failure of pid.
func (h gatherResult) takeFailed(pid PID) error {
	err := h.failed[pid]
	delete(h.failed, pid)
	return err
}

// cancelAfterReplies returns a context that ends, as if at its deadline, once count members have responded
// to the open query of n.
func cancelAfterReplies(t testing.TB, ctx context.Context, n *Node, count int) context.Context {
	t.Helper()
	short, cancel := context.WithCancelCause(ctx)
	done := make(chan struct{})
	t.Cleanup(func() { cancel(nil); <-done })
	go func() {
		defer close(done)
		for len(n.transport.queryResponders()) < count && short.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		cancel(context.DeadlineExceeded)
	}()
	return short
}

func TestGather(t *testing.T) {
	v, all := startMembers(t, nil, "a", "b", "c", "d")
	a := all["a"]
	ctx := deadline(t)
	for pid, n := range all {
		if pid != "a" {
			serveQueries(t, n)
		}
	}
	gather(t, ctx, a, Query{}, "x").checkReplies(t, "b", "c", "d")
	if h := gather(t, ctx, a, Query{Count: 2}, "x"); len(h.answered) != 2 || h.last != nil {
		t.Errorf("two are enough: %v", h)
	}
	h := gather(t, ctx, a, Query{}, "fail c")
	if e, ok := errors.AsType[*RemoteError](h.takeFailed("c")); !ok || e.Code != "E1" || e.PID != "c" {
		t.Errorf("c fails: %v", e)
	}
	h.checkReplies(t, "b", "d")

	h = gather(t, cancelAfterReplies(t, ctx, a, 2), a, Query{}, "mute d")
	if err := h.takeFailed("d"); !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("d does not answer: %v", err)
	}
	if !errors.Is(h.last, context.DeadlineExceeded) {
		t.Errorf("ended with %v", h.last)
	}
	h.last = nil
	h.checkReplies(t, "b", "c")

	for range a.Gather(ctx, Query{}, nil) {
		break // more come, and nobody listens
	}
	v.change(func() { clear(v.members); v.members["a"] = true })
	before := a.Stats().Sent
	gather(t, ctx, a, Query{}, "x").checkReplies(t)
	if after := a.Stats().Sent; after != before {
		t.Errorf("%d messages were sent to nobody", after-before)
	}
	if n := len(a.transport.outcomes.queries.bySecret); n != 0 {
		t.Errorf("%d queries are kept", n)
	}
}

// TestGatherTopic asks those who have joined.
func TestGatherTopic(t *testing.T) {
	_, all := startMembers(t, nil, "a", "b", "c")
	a := all["a"]
	ctx := deadline(t)
	for _, n := range all {
		serveQueries(t, n)
	}
	if h := gather(t, ctx, a, Query{Topic: "t", Count: 1}, "x"); !errors.Is(h.last, ErrNoReceiver) {
		t.Errorf("nobody has joined: %v", h)
	}
	joinTopic(t, a, "t")
	joinTopic(t, all["b"], "t")
	gather(t, ctx, a, Query{Topic: "t", Count: 1}, "x").checkReplies(t, "b")
	joinTopic(t, all["c"], "t")
	gather(t, ctx, a, Query{Topic: "t", Count: 2}, "x").checkReplies(t, "b", "c")
	h := gather(t, cancelAfterReplies(t, ctx, a, 2), a, Query{Topic: "t", Count: 3}, "x")
	if !errors.Is(h.last, context.DeadlineExceeded) || len(h.answered) != 2 || len(h.failed) != 0 {
		t.Errorf("a third is awaited: %v", h)
	}
}

// TestGatherSilence: a query without a Count can end when nobody has answered for a while.
func TestGatherSilence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, all := startMembersOn(t, func() *nats.Conn { return s.Connect() }, nil, "a", "b", "c", "d")
		a, ctx := all["a"], deadline(t)
		for _, pid := range []PID{"b", "c", "d"} {
			serveQueries(t, all[pid])
		}
		gather(t, ctx, a, Query{Silence: 2 * time.Second}, "mute b").checkReplies(t, "c", "d")
		joinTopic(t, a, "t")
		gather(t, ctx, a, Query{Topic: "t", Silence: 2 * time.Second}, "x").checkReplies(t) // itself only
		joinTopic(t, all["b"], "t")
		gather(t, ctx, a, Query{Topic: "t", Silence: 2 * time.Second}, "x").checkReplies(t, "b")
	})
}

// TestGatherGone: who leaves the view, or comes back as another incarnation, is not
// waited for.
func TestGatherGone(t *testing.T) {
	v, all := startMembers(t, nil, "a", "b", "c", "d", "e")
	a := all["a"]
	ctx := deadline(t)
	serveQueries(t, all["b"])
	got := natstest.Go(func() gatherResult { return gather(t, ctx, a, Query{}, "x") })
	receive(t, all["c"])
	m := receive(t, all["d"])
	receive(t, all["e"])
	v.change(func() { v.members["f"] = true }) // somebody comes
	v.change(func() { delete(v.members, "c") })
	v.change(func() { v.incarnations = map[PID]uint64{"e": 2} })
	mustReply(t, m, []byte("d x"))
	h := <-got
	for _, pid := range []PID{"c", "e"} {
		if err := h.takeFailed(pid); !errors.Is(err, ErrNoPeer) {
			t.Errorf("%s is gone: %v", pid, err)
		}
	}
	h.checkReplies(t, "b", "d")
}

// TestGatherAnsweredAndLeft: an answer that came before the news that its sender has
// left counts.
func TestGatherAnsweredAndLeft(t *testing.T) {
	v, all := startMembers(t, nil, "a", "b")
	ctx := deadline(t)
	for range 200 {
		got := natstest.Go(func() gatherResult { return gather(t, ctx, all["a"], Query{}, "x") })
		m := receive(t, all["b"])
		mustReply(t, m, []byte("b x"))
		natstest.Flush(t, all["b"].transport.nc)
		// When this has returned, all earlier messages of the server have been read from the socket.
		natstest.Flush(t, all["a"].transport.nc)
		v.change(func() { delete(v.members, "b") })
		(<-got).checkReplies(t, "b")
		v.change(func() { v.members["b"] = true })
	}
}

// TestGatherFull: a full inbox says so, and so do answers that find no room.
func TestGatherFull(t *testing.T) {
	_, all := startMembers(t, func(c *transportConfig) {
		c.inbox = Inbox{Messages: 10}
		if c.pid == "a" {
			c.inbox.Bytes = 1000
		}
	}, "a", "b", "c", "d")
	a := all["a"]
	ctx := deadline(t)
	serveQueries(t, all["c"])
	serveQueries(t, all["d"])
	// Fast messages always count toward the limit. Standard ones may count against their link's
	// window instead, which leaves room for the query.
	for range 10 {
		mustSendMsg(t, ctx, a, &Message{To: "b", Mode: Fast})
	}
	natstest.Eventually(t, "ten messages", func() bool { return all["b"].Stats().Waiting == 10 })
	h := gather(t, ctx, a, Query{}, "x")
	if err := h.takeFailed("b"); !errors.Is(err, ErrInboxFull) {
		t.Errorf("b is full: %v", err)
	}
	h.checkReplies(t, "c", "d")

	// Nothing is read until all have answered: there is room for one.
	for range 10 {
		receive(t, all["b"])
	}
	serveQueries(t, all["b"])
	if answers, full := gatherLate(t, a, 3, 600); answers < 1 || answers+full != 3 || full < 1 {
		t.Errorf("%d answers, %d had no room, want 3 together", answers, full)
	}
}

// gatherLate sends a query of size bytes, and reads on when so many have answered. It counts the answers, and those
// that had no room.
func gatherLate(t *testing.T, n *Node, count, size int) (answers, full int) {
	t.Helper()
	for m, err := range n.Gather(deadline(t), Query{}, make([]byte, size)) {
		if answers+full == 0 {
			natstest.Eventually(t, "all answers", func() bool { return len(n.transport.queryResponders()) >= count })
		}
		switch {
		case err == nil && len(m.Data) >= size:
			answers++
		case errors.Is(err, ErrInboxFull):
			full++
		default:
			t.Errorf("gathered %v, %v", m, err)
		}
	}
	if st := n.Stats(); st.Rejected != uint64(full) {
		t.Errorf("Rejected = %d, want %d", st.Rejected, full)
	}
	return answers, full
}

// TestGatherMany: the bounds of an inbox are those of the answers that wait, not of who
// answers.
func TestGatherMany(t *testing.T) {
	others := []PID{"b", "c", "d", "e"}
	_, all := startMembers(t, func(c *transportConfig) { c.inbox = Inbox{Messages: 2} }, append(others, "a")...)
	a := all["a"]
	ctx := deadline(t)
	reply := func(pid PID) {
		m, err := all[pid].Receive(ctx)
		if err == nil {
			err = m.Reply(ctx, nil)
		}
		if err != nil {
			t.Errorf("reply of %s: %v", pid, err)
		}
	}
	read := make(chan struct{})
	go func() { // each when the one before is read
		for _, pid := range others {
			reply(pid)
			<-read
		}
	}()
	var answered []PID
	for m, err := range a.Gather(ctx, Query{}, nil) {
		if err != nil {
			t.Fatalf("%v after the answers of %v", err, answered)
		}
		answered = append(answered, m.From)
		read <- struct{}{}
	}
	if !slices.Equal(answered, others) {
		t.Errorf("answers of %v, want %v", answered, others)
	}

	// Nothing is read until all have answered: there is room for two.
	go func() {
		for _, pid := range others {
			reply(pid)
		}
	}()
	if answers, full := gatherLate(t, a, len(others), 0); answers < 2 || answers > 3 || answers+full != len(others) {
		t.Errorf("%d answers, %d had no room, want %d together", answers, full, len(others))
	}
}

// queryResponders returns the members that have responded to the only open query.
func (tp *transport) queryResponders() (known map[PID]bool) {
	tp.outcomes.queries.mu.Lock()
	defer tp.outcomes.queries.mu.Unlock()
	for _, q := range tp.outcomes.queries.bySecret {
		known = maps.Clone(q.hasResult)
	}
	return known
}

// TestGatherNobody: the server knows nobody who takes broadcasts.
func TestGatherNobody(t *testing.T) {
	s := startServer(t)
	v := viewWith("b", "c")
	p := startNode(t, connect(t, s), "p", v, func(c *transportConfig) { c.passive = true })
	h := gather(t, deadline(t), p, Query{}, "x")
	for _, pid := range []PID{"b", "c"} {
		if err := h.takeFailed(pid); !errors.Is(err, ErrUnreachable) {
			t.Errorf("%s: %v", pid, err)
		}
	}
	h.checkReplies(t)
}

func TestGatherErrors(t *testing.T) {
	_, all := startMembers(t, nil, "a", "b")
	a := all["a"]
	ctx := deadline(t)
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	for _, test := range []struct {
		ctx  context.Context
		q    Query
		want func(error) bool
	}{
		{ctx, Query{Topic: "t"}, func(err error) bool { return errors.Is(err, ErrConfig) }},
		{ctx, Query{Count: -1}, func(err error) bool { return errors.Is(err, ErrConfig) }},
		{ctx, Query{Silence: -1}, func(err error) bool { return errors.Is(err, ErrConfig) }},
		{ctx, Query{Topic: "a..b", Count: 1}, isNameError},
		{ctx, Query{Type: "a.b"}, isNameError},
		{ctx, Query{Header: nats.Header{"Nats-X": {"1"}}}, isNameError},
		{canceled, Query{}, func(err error) bool { return errors.Is(err, context.Canceled) }},
	} {
		if h := gather(t, test.ctx, a, test.q, "x"); !test.want(h.last) {
			t.Errorf("Gather(%+v) ended with %v", test.q, h.last)
		}
	}
	done := natstest.Go(func() gatherResult { return gather(t, ctx, a, Query{}, "x") })
	receive(t, all["b"])
	a.transport.close()
	h := <-done
	if err := h.takeFailed("b"); !errors.Is(err, ErrUnknownOutcome) || !errors.Is(h.last, ErrClosed) {
		t.Errorf("closed: %v, %v", err, h.last)
	}
	if h := gather(t, ctx, a, Query{}, "x"); !errors.Is(h.last, ErrClosed) {
		t.Errorf("closed: %v", h.last)
	}
}
