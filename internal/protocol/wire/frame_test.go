package wire

import (
	"math"
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"
)

func TestFrame(t *testing.T) {
	items := []Item{
		{Kind: KindSend, ID: 1, Data: []byte("a")},
		{Kind: KindSend, ID: math.MaxUint64, Type: "T9", Data: []byte{}},
		{Kind: KindRequest, ID: 3, Secret: "0123456789", Header: nats.Header{"K": {"v", "w"}}, Data: []byte("x")},
		{Kind: KindSend, ID: 4, More: true, Total: 1 << 40, HasCRC: true, CRC: 7, Data: []byte("part")},
		{Kind: KindPart, More: true, HasCRC: true, CRC: 1, Data: []byte("part")},
		{Kind: KindPart, Data: []byte{}},
	}
	var b []byte
	for i := range items {
		b = AppendItem(b, &items[i])
	}
	r := NewFrameReader(b)
	for i := range items {
		var got Item
		if !r.Next(&got) || !reflect.DeepEqual(got, items[i]) {
			t.Errorf("item %d is %+v, want %+v", i, got, items[i])
		}
	}
	if r.Next(new(Item)) || r.Bad {
		t.Errorf("the frame does not end well: %v", r.Bad)
	}
	for n := range len(b) {
		r := NewFrameReader(b[:n])
		count := 0
		for it := (Item{}); r.Next(&it); count++ {
		}
		if count == len(items) {
			t.Errorf("%d of %d bytes have all items", n, len(b))
		}
	}
}

// TestFrameHeaders: the reader accepts every header that the writer does, and both count the same
// size. Otherwise the window of a link would shrink with each message.
func TestFrameHeaders(t *testing.T) {
	for _, tc := range []struct{ sent, want nats.Header }{
		{nats.Header{}, nil},
		{nats.Header{"A": nil}, nil},
		{nats.Header{"A": {}, "B": nil}, nil},
		{nats.Header{"A": nil, "B": {"b"}}, nats.Header{"B": {"b"}}},
		{nats.Header{"A": {"", ""}}, nats.Header{"A": {"", ""}}},
		{nats.Header{"A": {"a\r\nb\nc\rd"}}, nats.Header{"A": {"a b c d"}}},
	} {
		sent := Item{Kind: KindSend, ID: 1, Header: tc.sent}
		frame := AppendItem(nil, &sent)
		r := NewFrameReader(frame)
		var got Item
		if !r.Next(&got) {
			t.Errorf("the reader refuses the header %q", tc.sent)
			continue
		}
		if !reflect.DeepEqual(got.Header, tc.want) {
			t.Errorf("the header %q is read as %q, want %q", tc.sent, got.Header, tc.want)
		}
		if got.Size() != sent.Size() {
			t.Errorf("the header %q is read with the size %d, want %d", tc.sent, got.Size(), sent.Size())
		}
		if tc.want == nil && frame[1]&flagHeader != 0 {
			t.Errorf("the header %q is written without values, which earlier releases refuse", tc.sent)
		}
	}
}

// TestFrameWithoutHeaderValues reads what 0.9.0 writes for a header whose only key has no values.
func TestFrameWithoutHeaderValues(t *testing.T) {
	r := NewFrameReader([]byte{'s', flagHeader, 0, 7, 0, 1, 'x'})
	var got Item
	want := Item{Kind: KindSend, ID: 7, Data: []byte("x")}
	if !r.Next(&got) || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v (malformed: %v), want %+v", got, r.Bad, want)
	}
}

// FuzzFrame: what is read of a frame is written as it was, no more is allocated than a
// frame of its size may need, and nothing panics.
func FuzzFrame(f *testing.F) {
	f.Add(AppendItem(nil, &Item{Kind: KindSend, ID: 7, Type: "T", Data: []byte("data")}))
	f.Add(AppendItem(nil, &Item{Kind: KindHandle, ID: 7, Secret: "0123456789", Header: nats.Header{"A": {"b"}}}))
	f.Add(AppendItem(nil, &Item{Kind: KindSend, ID: 7, More: true, Total: 3 << 30, HasCRC: true, Data: []byte("data")}))
	f.Add([]byte{'s', 1, 0, 1, 0xff, 0xff, 0xff, 0xff, 0x7f, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		r := NewFrameReader(b)
		var all []byte
		for it := (Item{}); r.Next(&it); {
			if len(it.Header) > 1 {
				return // the order of its keys is not kept
			}
			if it.Header != nil && len(it.Data) > len(b) {
				t.Errorf("%d bytes of %d", len(it.Data), len(b))
			}
			all = AppendItem(all, &it)
		}
		if !r.Bad {
			again := NewFrameReader(all)
			for it := (Item{}); again.Next(&it); {
			}
			if again.Bad {
				t.Errorf("%q is read, and written as %q", b, all)
			}
		}
	})
}
