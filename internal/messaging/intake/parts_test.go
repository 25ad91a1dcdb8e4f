package intake

import (
	"bytes"
	"hash/crc32"
	"runtime"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestClaims: 200 bytes that claim megabytes, which there is room for, or gigabytes allocate
// nothing of them.
func TestClaims(t *testing.T) {
	for _, total := range []uint64{60 << 20, 3 << 30} {
		testClaim(t, total)
	}
}

func testClaim(t *testing.T, total uint64) {
	l := partLink(64 << 20)
	frame := wire.AppendItem(nil, &wire.Item{Kind: wire.KindSend, ID: 1, More: true, Total: total, HasCRC: true, CRC: crc32.Checksum([]byte("x"), wire.Castagnoli), Data: []byte("x")})
	frame = append(frame, bytes.Repeat([]byte{0xff}, 100)...)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range 100 {
		r := wire.NewFrameReader(frame)
		for it := (wire.Item{}); r.Next(&it); {
			_, _ = l.addPart(&Arrival{Item: it})
		}
		l.dropPartial()
	}
	runtime.ReadMemStats(&after)
	if n := after.TotalAlloc - before.TotalAlloc; n > 1<<20 {
		t.Errorf("%d bytes were allocated for 100 frames of %d that claim %d", n, len(frame), total)
	}
}

func TestRepliesHaveABudgetOfTheirOwn(t *testing.T) {
	const limit = 1000
	links := New(Config{Bytes: limit})
	begin := func(kind wire.Kind, want error) *Link {
		t.Helper()
		l := newLink(links, "a", wire.Tag{})
		if err := l.beginPartial(&Arrival{Item: wire.Item{Kind: kind, Total: limit}}); err != want {
			t.Fatalf("the first part of kind %c: got %v, want %v", kind, err, want)
		}
		return l
	}
	begin(wire.KindSend, nil)
	reply := begin(wire.KindReply, nil)
	waiting := begin(wire.KindError, errNoMemory)
	if got := links.Reserved(); got != 2*limit {
		t.Errorf("%d bytes are reserved, want %d", got, 2*limit)
	}

	reply.dropPartial()
	if !waiting.resume.Load() {
		t.Error("the second reply still waits after the first was dropped, want it to resume")
	}
	begin(wire.KindSend, errNoMemory)
	begin(wire.KindError, nil)
}

// partLink returns a link to which messages come, without a network.
func partLink(memory int64) *Link {
	l := newLink(New(Config{Messages: 1000, Bytes: memory, Backpressure: true}), "a", wire.Tag{Nonce: "012345", Secret: "0123456789"})
	l.win = window.NewReceiver(wire.FirstGrant)
	return l
}

// TestPartsBufferHasExactlyTheMessage: the memory for a message in parts is all of the message's, and no more.
func TestPartsBufferHasExactlyTheMessage(t *testing.T) {
	for _, n := range []int{0, 1, 7, 1000, 1 << 20} {
		b := allocUncleared(n)
		if len(b) != 0 || cap(b) != n {
			t.Errorf("%d bytes: length %d, capacity %d", n, len(b), cap(b))
		}
		b = b[:n]
		for i := range b {
			b[i] = byte(i) // the race detector and the collector know of it
		}
	}
}

// FuzzParts: whatever parts come, a message that comes whole is what was sent, what
// is held is bounded by what came, and what is reserved is given back.
func FuzzParts(f *testing.F) {
	f.Add([]byte{0, 10, 2, 10, 3, 10})
	f.Add([]byte{0, 200, 0, 5, 3, 1, 4, 1, 1, 9, 3, 255})
	f.Add([]byte{5, 9, 3, 9, 0, 1, 2, 0, 3, 0, 6, 6})
	f.Fuzz(func(t *testing.T, ops []byte) {
		const limit = 1000
		l := partLink(limit)
		var want []byte // the incomplete message; nil if there is none
		var total uint64
		held := int64(0)
		for len(ops) >= 2 {
			op, n := ops[0]%7, int(ops[1])
			ops = ops[2:]
			data := bytes.Repeat([]byte{byte(n)}, n)
			it := wire.Item{Kind: wire.KindPart, More: true, HasCRC: true, CRC: crc32.Checksum(slices.Concat(want, data), wire.Castagnoli), Data: data}
			switch op {
			case 0, 5: // begins; 5: too large ever
				total = uint64(2 * n)
				if op == 5 {
					total = limit + uint64(n) + 1
				}
				it = wire.Item{Kind: wire.KindSend, ID: 1, More: true, Total: total, HasCRC: true, CRC: crc32.Checksum(data, wire.Castagnoli), Data: data}
			case 1:
				it.CRC++
			case 3: // the last, as it should be
				it.More = false
			case 4: // given up
				it = wire.Item{Kind: wire.KindPart}
			case 6: // the last, of something else
				it.More = false
				it.CRC = crc32.Checksum(data, wire.Castagnoli) + 1
			}
			p, err := l.addPart(&Arrival{Item: it})
			switch {
			case err == errNoMemory:
				t.Fatal("no memory though nothing is held")
			case err != nil && op == 0: // whatever came before
				t.Fatalf("a message begins: %v", err)
			case p != nil:
				whole := append(slices.Clone(want), data...)
				if !bytes.Equal(p.item.Data, whole) || uint64(len(whole)) != total {
					t.Fatalf("%d bytes came whole, %d were sent, %d announced", len(p.item.Data), len(whole), total)
				}
				l.links.memory.free(p.total) // the program takes it
				want = nil
			case l.partial == nil:
				want = nil
			case err == nil && it.Kind != wire.KindPart:
				want = slices.Clone(data)
			case err == nil:
				want = append(want, data...)
			}
			held = 0
			if l.partial != nil {
				for _, part := range l.partial.parts {
					held += int64(len(part))
				}
				held += int64(len(l.partial.item.Data))
				if room := int64(cap(l.partial.item.Data)); room > 4*held+3 {
					t.Fatalf("%d bytes are allocated, %d came", room, held)
				}
				if l.partial.discard && held > 0 || !l.partial.discard && held != int64(len(want)) {
					t.Fatalf("%d bytes are held, %d came", held, len(want))
				}
			}
			if used := l.links.memory.used; used > limit || l.partial == nil && used != 0 {
				t.Fatalf("%d bytes are reserved", used)
			}
		}
		l.dropPartial()
		if l.links.memory.used != 0 {
			t.Fatalf("%d bytes stay reserved", l.links.memory.used)
		}
	})
}
