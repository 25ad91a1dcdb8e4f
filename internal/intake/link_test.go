package intake

import (
	"hash/crc32"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// TestPartWithoutAFrameIsChecked: a part by itself is one in a frame, checked like that.
func TestPartWithoutAFrameIsChecked(t *testing.T) {
	l := partLink(1000)
	data := []byte("abcdef")
	sum := func(n int) uint64 { return 1 + uint64(crc32.Checksum(data[:n], wire.Castagnoli)) }
	came := func(tag wire.Tag, data []byte) (got []Result, whole string) {
		for a := l.Read(tag, &nats.Msg{Data: data}, time.Now()); a.Next(); {
			if got = append(got, a.Result); a.Reserved {
				whole = string(a.Item.Data)
			}
		}
		return got, whole
	}
	framed := func(seq uint64, it *wire.Item) ([]Result, string) {
		return came(wire.Tag{Kind: wire.KindLink, ID: seq}, wire.AppendItem(nil, it))
	}
	framed(1, &wire.Item{Kind: wire.KindSend, ID: 1, More: true, Total: 6, HasCRC: true, CRC: uint32(sum(2) - 1), Data: data[:2]})
	for _, c := range []struct {
		seq, sum uint64
		data     []byte
		next     uint64
	}{
		{3, sum(4), data[2:4], 1},         // before its turn
		{2, sum(5), data[2:4], 1},         // damaged
		{2, sum(4) + 1<<32, data[2:4], 1}, // no checksum
		{2, 0, data[2:4], 1},              // none either
		{2, sum(4), data[2:4], 2},         //
		{2, sum(4), data[2:4], 2},         // again
		{3, sum(6), data[4:6], 3},         // all are here, but that is not said
	} {
		if got, whole := came(wire.Tag{Kind: wire.KindPart, ID: c.seq, Seq: c.sum}, c.data); whole != "" || l.win.Acked() != c.next {
			t.Errorf("part %d, sum %x: %v, %q, %d parts are accepted, want %d", c.seq, c.sum, got, whole, l.win.Acked(), c.next)
		}
	}
	got, whole := framed(4, &wire.Item{Kind: wire.KindPart, HasCRC: true, CRC: uint32(sum(6) - 1)})
	if len(got) != 1 || got[0] != Message || whole != "abcdef" {
		t.Errorf("the last part: %v, the message is %q", got, whole)
	}
}

// The sender of a message in parts learns what it may be waiting for: that a quarter of its window is free, that all parts have
// arrived, and any error. Small parts are not acknowledged one by one.
func TestWhenAcknowledgementsAreSent(t *testing.T) {
	const limit, size = 800, 100 // a quarter is two parts
	data := make([]byte, size)
	crc := func(parts int) uint32 { return crc32.Checksum(make([]byte, parts*size), wire.Castagnoli) }
	part := func(n int) *wire.Item {
		it := &wire.Item{Kind: wire.KindPart, More: n < 5, HasCRC: true, CRC: crc(n), Data: data}
		if n == 1 {
			it.Kind, it.ID, it.Total = wire.KindSend, 1, 5*size
		}
		return it
	}
	wrong := part(2)
	wrong.CRC++
	l := partLink(limit)
	l.win = window.NewReceiver(window.Grant{Seq: 100, Bytes: limit})
	for _, tt := range []struct {
		name string
		seq  uint64
		it   *wire.Item
		due  bool
	}{
		{"the first part", 1, part(1), false},
		{"another after one that is lost", 3, part(3), true},
		{"a damaged part", 2, wrong, true},
		{"less than a quarter since", 2, part(2), false},
		{"a quarter since", 3, part(3), true},
		{"one that came before", 3, part(3), true},
		{"less than a quarter again", 4, part(4), false},
		{"the last part", 5, part(5), true},
		{"a message", 6, &wire.Item{Kind: wire.KindSend, ID: 2, Data: data}, true},
		{"one beyond the window", 7, &wire.Item{Kind: wire.KindSend, ID: 3, Data: make([]byte, limit+1)}, true},
		{"no memory", 7, &wire.Item{Kind: wire.KindSend, ID: 3, More: true, HasCRC: true, Total: limit, Data: data, CRC: crc(1)}, true},
	} {
		l.ackDue = false
		l.processItem(&Arrival{Item: *tt.it}, tt.seq)
		if l.ackDue != tt.due {
			t.Errorf("%s: told %v", tt.name, l.ackDue)
		}
		if l.ackDue {
			l.queueAck()
		}
	}
}

// TestResumedFlagIsSentOnce checks that the next acknowledgement after a resume has the flag Resumed, however
// many updates precede it, and that later ones do not. The flag is not set if the link has paused again.
func TestResumedFlagIsSentOnce(t *testing.T) {
	l := partLink(1000)
	said := func() (again, hold bool) {
		k, data := l.encodeAck()
		st, ok := wire.ParseState(data)
		if k.Kind != wire.KindState || !ok {
			t.Fatalf("sent %c %x", k.Kind, data)
		}
		return st.Resumed, st.Paused
	}
	l.win.Pause()
	l.updateAck()
	l.win.Resume()
	l.updateAck()
	l.updateAck()
	if again, hold := said(); !again || hold {
		t.Errorf("resumed: Resumed %v, Paused %v; want true, false", again, hold)
	}
	if again, _ := said(); again {
		t.Error("said twice")
	}
	l.updateAck()
	if again, _ := said(); again {
		t.Error("said with the next state, too")
	}
	l.win.Pause()
	l.win.Resume()
	l.updateAck()
	l.win.Pause()
	l.updateAck()
	if again, hold := said(); again || !hold {
		t.Errorf("paused again: Resumed %v, Paused %v; want false, true", again, hold)
	}
	l.win = nil
	l.updateAck()
	if k, _ := l.encodeAck(); k.Kind != wire.KindNoLink {
		t.Errorf("after the link has ended: sent %c", k.Kind)
	}
}

// TestPartFitsWindow checks that the smallest window holds the largest single-part message with a header,
// and one part while another is in flight. A message that fits no window would wait indefinitely.
func TestPartFitsWindow(t *testing.T) {
	if wire.FirstGrant.Bytes < 2*wire.MaxPart {
		t.Errorf("a window of %d bytes, parts of %d", wire.FirstGrant.Bytes, wire.MaxPart)
	}
}
