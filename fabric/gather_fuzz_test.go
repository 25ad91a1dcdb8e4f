package fabric

import (
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/messaging/call"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestGatherForged: one answer each, and none in another's name or without the secret.
func TestGatherForged(t *testing.T) {
	_, all := startMembers(t, nil, "a", "b", "c")
	a, b, c := all["a"], all["b"], all["c"]
	ctx := deadline(t)
	heardB, done := make(chan bool), make(chan error, 1)
	go func() {
		var order []PID
		for m, err := range a.Gather(ctx, Query{}, nil) {
			if err != nil || string(m.Data) != "true" {
				done <- fmt.Errorf("gathered %+v, %w", m, err)
				return
			}
			if order = append(order, m.From); len(order) == 1 {
				close(heardB)
			}
		}
		if !slices.Equal(order, []PID{"b", "c"}) {
			done <- fmt.Errorf("%v have answered, want b and c", order)
		}
		done <- nil
	}()
	m, mc := receive(t, b), receive(t, c)
	end := m.replyState().nonce + m.replyState().end()
	raw := b.transport.nc
	for _, subject := range []string{
		"a.ext.a" + end, "a._.a" + end, "a._.e" + end, // from outside, and from nobody
		"a.c.a" + m.replyState().nonce + ".1-0123456789",                                                           // without the secret
		"a.c.a" + m.replyState().nonce + ".99" + m.replyState().end()[len(m.replyState().end())-wire.SecretLen-1:], // another id
		"a.c.a" + "012345" + m.replyState().end(),                                                                  // another's
	} {
		natstest.Publish(t, raw, atR+subject, []byte("forged"))
	}
	// b says that nobody hears, as the server would say it.
	fake := &nats.Msg{Subject: atR + "a.b.q" + end, Header: nats.Header{"Status": {"503"}}}
	natstest.PublishMsg(t, raw, fake)
	for range 3 {
		natstest.Publish(t, raw, atR+"a.b.a"+end, []byte("true"))
	}
	natstest.Flush(t, raw)
	select {
	case <-heardB:
	case err := <-done:
		t.Fatal(err)
	}
	mustReply(t, mc, []byte("true"))
	natstest.Check(t, <-done)
}

// FuzzQuery: whatever comes for a query, each process is heard once, who is known is
// in bounds, and so are the bytes that wait.
func FuzzQuery(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 200, 201, 255})
	f.Add([]byte("abcdabcdabcd~~~~0000"))
	f.Fuzz(func(t *testing.T, ops []byte) {
		const maxMsgs, maxBytes = 8, 100
		const members = 4 // in the view, of 16
		h := &transportEnv{cfg: transportConfig{peers: testPeers{fakeView: &fakeView{members: map[PID]bool{"0": true, "1": true, "2": true, "3": true}}}}}
		s := &queries{transportEnv: h, maxMsgs: maxMsgs, maxBytes: maxBytes, bySecret: make(map[string]*query)}
		w := s.open(7, "subject")
		seen := make(map[PID]bool)
		read := func() bool {
			a, ok, err := w.next()
			if !ok {
				return false
			}
			if err != nil || seen[PID(a.From)] || a.From == wire.External {
				t.Fatalf("heard %v, %v; before: %v", a, err, seen)
			}
			seen[PID(a.From)] = true
			return true
		}
		ended := false
		for i, op := range ops {
			tg := wire.Tag{ID: 7, Secret: w.secret}
			a := call.Result{Kind: wire.KindReply, From: fmt.Sprint(op % 16), Data: make([]byte, int(op)/4)}
			switch op >> 5 {
			case 0:
				read()
				continue
			case 1:
				tg.Secret = wire.Random(wire.SecretLen)
			case 2:
				tg.ID++
			case 3:
				a.From = wire.External
			case 4:
				if i%8 == 0 {
					s.fail(tg, call.ErrBounced)
					ended = true
				}
				continue
			default:
			}
			known := len(w.hasResult)
			s.handleReply(tg, a)
			if forged := op>>5 >= 1 && op>>5 <= 3; forged && len(w.hasResult) != known {
				t.Fatalf("op %d: a forged answer was heard", op)
			}
			if len(w.hasResult) > maxMsgs+members || w.waiting > maxMsgs || w.waiting < 0 || w.bytes > maxBytes || w.bytes < 0 {
				t.Fatalf("%d known, %d wait, %d bytes", len(w.hasResult), w.waiting, w.bytes)
			}
		}
		for read() {
		}
		if _, _, err := w.next(); (err != nil) != ended || w.bytes != 0 || w.waiting != 0 || len(seen) != len(w.hasResult) {
			t.Fatalf("ended with %v, %d bytes left, heard %d of %d", err, w.bytes, len(seen), len(w.hasResult))
		}
		s.close(w)
		s.handleReply(wire.Tag{ID: 7, Secret: w.secret}, call.Result{From: "late"})
		if w.hasResult["late"] || len(s.bySecret) != 0 {
			t.Fatal("a closed query hears")
		}
	})
}
