package publish

import (
	"errors"
	"testing"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A successor opens a link if the probe was sent before the predecessor's first ack had arrived.
// It would then wait for the acknowledged message, which the sender no longer has.
func TestLinkFailsIfASuccessorHasOpenedIt(t *testing.T) {
	for name, tt := range map[string]struct {
		acked    uint64 // in the answer to the second probe
		wantFail bool
	}{
		"successor":                     {acked: 0, wantFail: true},
		"reordered ack of one receiver": {acked: 1},
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestLink(t)
			receive := func(st window.State) {
				st.Grant = wire.FirstGrant
				l.pub.HandleLinkState("b", wire.Tag{Kind: wire.KindState, Secret: l.name}, wire.AppendState(nil, st))
			}
			post(t, l, 1)
			l.beginCheck(now)
			first := l.win.LastProbe()

			receive(window.State{Acked: 1})
			receive(window.State{Acked: 0, Probe: first})
			if !l.check.pending() {
				t.Error("the check has ended with an answer that lacks an acknowledged message")
			}

			second, _ := l.win.Probe()
			receive(window.State{Acked: tt.acked, Probe: second})
			err := l.Send(t.Context(), &Outgoing{Kind: wire.KindSend, ID: 2})
			if got := errors.Is(err, ErrLinkReplaced); got != tt.wantFail {
				t.Errorf("new messages take a new link: %t, want %t", got, tt.wantFail)
			}
		})
	}
}
