package intake

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

func TestWhichSendersFreeMemoryResumes(t *testing.T) {
	const limit = 1000
	type message struct {
		from string
		kind wire.Kind
		size uint64
	}
	send := func(from string, size uint64) message { return message{from, wire.KindSend, size} }
	for _, tc := range []struct {
		name    string
		refused []message
		freed   int64
		probe   string // the sender that probes afterwards, if any
		want    string
	}{
		{
			name:    "the oldest that fit together",
			refused: []message{send("c", 100), send("a", 100), send("b", 100)},
			freed:   200, want: "ac",
		},
		{
			name:    "a smaller message overtakes one that does not fit",
			refused: []message{send("a", 500), send("b", 100)},
			freed:   100, want: "b",
		},
		{
			name:    "a duplicate gets no second turn",
			refused: []message{send("a", 100), send("a", 100), send("b", 100), send("c", 100)},
			freed:   200, want: "ab",
		},
		{
			name:    "messages with a timeout take no turns",
			refused: []message{{"a", wire.KindRequest, 100}, send("b", 100), {"c", wire.KindAccept, 100}},
			freed:   100, want: "abc",
		},
		{
			name:    "a probe recovers an unused turn",
			refused: []message{send("a", 100), send("b", 100), send("c", 100)},
			freed:   100, probe: "c", want: "ac",
		},
		{
			name:    "a probe needs enough memory",
			refused: []message{send("a", 100)},
			freed:   99, probe: "a", want: "",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			links := New(Config{Bytes: limit})
			links.memory.used = limit
			probe := func(from string) { links.Probe(from, wire.Tag{ID: 1, Secret: from}, 1, time.Now()) }
			for _, m := range tc.refused {
				probe(m.from) // opens the link
				first := &Arrival{Item: wire.Item{Kind: m.kind, Total: m.size}}
				if err := links.links[m.from].beginPartial(first); err != errNoMemory {
					t.Fatalf("the first part of %+v: got %v, want %v", m, err, errNoMemory)
				}
			}

			links.memory.free(tc.freed)
			if tc.probe != "" {
				probe(tc.probe)
			}

			var resumed []string
			for from, l := range links.links {
				if l.resume.Load() {
					resumed = append(resumed, from)
				}
			}
			slices.Sort(resumed)
			if got := strings.Join(resumed, ""); got != tc.want {
				t.Errorf("resumed the senders %q, want %q", got, tc.want)
			}
		})
	}
}
