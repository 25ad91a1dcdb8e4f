package fabric

import (
	"errors"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A sender of a later level that takes a receiver for one learns that it is none, whether it
// waits for an answer or not.
func TestLaterKindsAreAnswered(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	c := a.courier
	publish := func(reply string) {
		t.Helper()
		natstest.Check(t, c.nc.PublishRequest(c.subj.Peer("b"), reply, []byte("later")))
	}

	w := c.outcomes.calls.Open(7, "b", "")
	publish(c.subj.Reply("a", "b") + "Z" + c.nonce + "Type.7-" + w.Secret + "-later-still")
	answer, err := c.outcomes.calls.Await(ctx, w, DefaultRequestTimeout)
	if err == nil {
		err = c.refusal(ctx, "b", answer)
	}
	if !errors.Is(err, ErrNotUnderstood) {
		t.Errorf("a request of a later kind ended with %v, want ErrNotUnderstood", err)
	}

	publish(c.subj.Back(c.nonce, "b") + "Z.9-later")
	publish(c.subj.Reply("a", "b") + "7" + c.nonce + ".A")
	var lost []uint64
	for len(lost) < 2 && ctx.Err() == nil {
		err := a.Flush(ctx)
		for _, err := range unjoin(err) {
			if u, ok := errors.AsType[Undeliverable](err); ok && errors.Is(u.Err, ErrNotUnderstood) && u.To == "b" {
				lost = append(lost, u.ID)
			}
		}
	}
	if len(lost) != 2 || lost[0]+lost[1] != 19 {
		t.Errorf("Flush reports messages %v as not understood, want 9 and 10", lost)
	}
	if got := b.Stats().Invalid; got != 3 {
		t.Errorf("the receiver counts %d invalid messages, want 3", got)
	}

	// What is no tag of any level gets no answer.
	for _, reply := range []string{
		"", "x", c.subj.Reply("a", "b") + "Z", c.subj.Reply("a", "b") + "Zshort.1", c.subj.Reply("a", "c") + "Z" + c.nonce + ".1",
		c.subj.Back(c.nonce, "c") + "Z.9", c.subj.Back("no", "b") + "Z.9", c.subj.Reply("a", "b") + string(wire.KindSend) + c.nonce + ".1",
	} {
		if tag, ok := b.courier.subj.LaterTag(reply, "a", "b"); ok {
			t.Errorf("LaterTag(%q) = %+v, want none", reply, tag)
		}
	}
}

// unjoin returns the errors that errors.Join made one of.
func unjoin(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	return []error{err}
}
