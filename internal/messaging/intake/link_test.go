package intake

import (
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A part in the middle of a large message can arrive without a frame, with its checksum in the tag.
// The link must check its order and its checksum as it does for a part in a frame.
func TestPartWithoutAFrameIsChecked(t *testing.T) {
	link := partLink(1000)
	data := []byte("abcdef")
	crcUpTo := func(n int) uint32 { return crc32.Checksum(data[:n], wire.Castagnoli) }
	sumUpTo := func(n int) uint64 { return uint64(crcUpTo(n)) + 1 } // in a tag, 0 means no checksum
	receive := func(tag wire.Tag, payload []byte) (results []Result, message string) {
		arrival := link.Read(tag, &nats.Msg{Data: payload}, time.Now())
		for arrival.Next() {
			results = append(results, arrival.Result)
			if arrival.Reserved {
				message = string(arrival.Item.Data)
			}
		}
		return results, message
	}

	first := &wire.Item{Kind: wire.KindSend, ID: 1, More: true, Total: 6, HasCRC: true, CRC: crcUpTo(2), Data: data[:2]}
	receive(wire.Tag{Kind: wire.KindLink, ID: 1}, wire.AppendItem(nil, first))

	for _, step := range []struct {
		name         string
		seq, sum     uint64
		data         []byte
		wantAccepted uint64
	}{
		{"out of order", 3, sumUpTo(4), data[2:4], 1},
		{"wrong checksum", 2, sumUpTo(5), data[2:4], 1},
		{"checksum beyond 32 bits", 2, sumUpTo(4) + 1<<32, data[2:4], 1},
		{"no checksum", 2, 0, data[2:4], 1},
		{"second part", 2, sumUpTo(4), data[2:4], 2},
		{"duplicate", 2, sumUpTo(4), data[2:4], 2},
		{"remaining bytes, but only a frame ends a message", 3, sumUpTo(6), data[4:6], 3},
	} {
		_, message := receive(wire.Tag{Kind: wire.KindPart, ID: step.seq, Seq: step.sum}, step.data)
		if got := link.win.Acked(); got != step.wantAccepted {
			t.Errorf("%s: got %d accepted parts, want %d", step.name, got, step.wantAccepted)
		}
		if message != "" {
			t.Errorf("%s: got the message %q, want none before its last part", step.name, message)
		}
	}

	last := &wire.Item{Kind: wire.KindPart, HasCRC: true, CRC: crcUpTo(6)}
	results, message := receive(wire.Tag{Kind: wire.KindLink, ID: 4}, wire.AppendItem(nil, last))
	if want := []Result{Message}; !slices.Equal(results, want) {
		t.Errorf("last part: got the results %v, want %v", results, want)
	}
	if message != string(data) {
		t.Errorf("last part: got the message %q, want %q", message, data)
	}
}

// The receiver does not acknowledge each small part. It sends an acknowledgement only when the
// sender may be waiting for one: a quarter of the window is free again, a message is complete, or
// the receiver has refused something.
func TestWhenAcknowledgementsAreSent(t *testing.T) {
	const windowBytes, partBytes, parts = 800, 100, 5 // two parts are a quarter of the window
	data := make([]byte, partBytes)
	crcUpTo := func(n int) uint32 { return crc32.Checksum(make([]byte, n*partBytes), wire.Castagnoli) }
	part := func(n int) *wire.Item {
		item := &wire.Item{Kind: wire.KindPart, More: n < parts, HasCRC: true, CRC: crcUpTo(n), Data: data}
		if n == 1 {
			item.Kind = wire.KindSend
			item.ID = 1
			item.Total = parts * partBytes
		}
		return item
	}
	damaged := part(2)
	damaged.CRC++
	small := &wire.Item{Kind: wire.KindSend, ID: 2, Data: data}
	beyondWindow := &wire.Item{Kind: wire.KindSend, ID: 3, Data: make([]byte, windowBytes+1)}
	// The first message is never freed, so the memory has no room for one of this size.
	beyondMemory := &wire.Item{Kind: wire.KindSend, ID: 3, More: true, HasCRC: true, Total: windowBytes, Data: data, CRC: crcUpTo(1)}

	link := partLink(windowBytes)
	link.win = window.NewReceiver(window.Grant{Seq: 100, Bytes: windowBytes})
	for _, step := range []struct {
		name    string
		seq     uint64
		item    *wire.Item
		wantAck bool
	}{
		{"first part", 1, part(1), false},
		{"part that follows a lost one", 3, part(3), true},
		{"part with a wrong checksum", 2, damaged, true},
		{"one part since the last acknowledgement", 2, part(2), false},
		{"two parts since the last acknowledgement", 3, part(3), true},
		{"duplicate part", 3, part(3), true},
		{"one part since the duplicate", 4, part(4), false},
		{"last part", 5, part(5), true},
		{"message in one piece", 6, small, true},
		{"message that exceeds the window", 7, beyondWindow, true},
		{"message that exceeds the free memory", 7, beyondMemory, true},
	} {
		link.ackDue = false
		link.processItem(&Arrival{Item: *step.item}, step.seq)
		if link.ackDue != step.wantAck {
			t.Errorf("%s: an acknowledgement is due: got %t, want %t", step.name, link.ackDue, step.wantAck)
		}
		if link.ackDue {
			link.queueAck()
		}
	}
}

// The next acknowledgement after a resume has the flag Resumed, however many updates precede it,
// and later ones do not. The flag is not set if the link has paused again.
func TestResumedFlagIsSentOnce(t *testing.T) {
	link := partLink(1000)
	type flags struct{ resumed, paused bool }
	checkFlags := func(step string, want flags) {
		t.Helper()
		tag, data := link.encodeAck()
		if tag.Kind != wire.KindState {
			t.Fatalf("%s: got the kind %c, want %c", step, tag.Kind, wire.KindState)
		}
		state, ok := wire.ParseState(data)
		if !ok {
			t.Fatalf("%s: got the payload %x, want a valid state", step, data)
		}
		if got := (flags{resumed: state.Resumed, paused: state.Paused}); got != want {
			t.Errorf("%s: got the flags %+v, want %+v", step, got, want)
		}
	}

	link.win.Pause()
	link.updateAck()
	link.win.Resume()
	link.updateAck()
	link.updateAck()
	checkFlags("first acknowledgement after the resume", flags{resumed: true})
	checkFlags("second acknowledgement", flags{})
	link.updateAck()
	checkFlags("acknowledgement after another update", flags{})

	link.win.Pause()
	link.win.Resume()
	link.updateAck()
	link.win.Pause()
	link.updateAck()
	checkFlags("paused again before the acknowledgement was sent", flags{paused: true})

	link.win = nil // the link is closed
	link.updateAck()
	if tag, _ := link.encodeAck(); tag.Kind != wire.KindNoLink {
		t.Errorf("closed link: got the kind %c, want %c", tag.Kind, wire.KindNoLink)
	}
}

// The smallest window must hold the largest single-part message with a header, and one part while
// another is in flight. A message that fits no window would wait indefinitely.
func TestPartFitsWindow(t *testing.T) {
	if wire.FirstGrant.Bytes < 2*wire.MaxPart {
		t.Errorf("the first window has %d bytes, want at least two parts of %d", wire.FirstGrant.Bytes, wire.MaxPart)
	}
}
