package wire

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
)

func FuzzState(f *testing.F) {
	f.Add(AppendState(nil, window.State{Acked: 5, Grant: window.Grant{Seq: 9, Bytes: 1 << 40}, MaxOutOfOrder: 7, Probe: 2, Paused: true}))
	f.Fuzz(func(t *testing.T, b []byte) {
		st, ok := ParseState(b)
		if !ok {
			return
		}
		if again, ok := ParseState(AppendState(nil, st)); !ok || again != st {
			t.Errorf("%+v is written as %+v", st, again)
		}
		s := window.NewSender(window.Grant{Seq: 1, Bytes: 1})
		s.AssignSeq(1)
		s.HandleState(st)
		if s.Acked() > 1 {
			t.Errorf("%+v: %d is accepted, 1 was sent", st, s.Acked())
		}
	})
}
