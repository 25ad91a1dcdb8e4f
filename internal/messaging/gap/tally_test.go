package gap

import (
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

var web = Process{PID: "web", Nonce: testNonce}

func runOf[ID byte | uint64](ids ...ID) wire.TopicRun {
	return wire.TopicRun{First: wire.ShortID(ids[0]), Last: wire.ShortID(ids[len(ids)-1]), Count: uint32(len(ids))}
}

func TestTallyTake(t *testing.T) {
	for _, row := range []struct {
		name    string
		arrived []uint64
		want    bool
	}{
		{"the whole run", []uint64{3, 5, 6}, true},
		{"between other runs", []uint64{1, 3, 5, 6, 9}, true},
		{"nothing", nil, false},
		{"without its first message", []uint64{1, 5, 6, 9}, false},
		{"without its middle", []uint64{1, 3, 6, 9}, false},
		{"without its last message", []uint64{1, 3, 5, 9}, false},
	} {
		var tally Tally
		tally.Add(new(NewSource("other", web)), 3)
		tally.Add(new(NewSource("news", Process{PID: web.PID, Nonce: "former"})), 3)
		for _, id := range row.arrived {
			tally.Add(new(NewSource("news", web)), id)
		}

		if got := tally.take("news", web, runOf[uint64](3, 5, 6)); got != row.want {
			t.Errorf("%s: take among %v = %v, want %v", row.name, row.arrived, got, row.want)
		}
	}
}

func TestTallyKeepsAnIDForOneSweep(t *testing.T) {
	var tally Tally
	tally.Add(new(NewSource("news", web)), 1)
	tally.sweep()
	tally.Add(new(NewSource("news", web)), 2)
	tally.Add(new(NewSource("news", web)), 3)
	tally.sweep()

	if tally.take("news", web, runOf[uint64](1)) {
		t.Error("an ID has outlasted two sweeps")
	}
	if !tally.take("news", web, runOf[uint64](2)) {
		t.Error("an ID has not outlasted one sweep")
	}
	tally.sweep()
	if len(tally.arrivals) > 0 {
		t.Errorf("%d sources are left, want none", len(tally.arrivals))
	}
}

func TestSourceOutlastsItsEntry(t *testing.T) {
	for name, forget := range map[string]func(*Tally){
		"a report has taken its IDs": func(tally *Tally) { tally.take("news", web, runOf[uint64](1)) },
		"its IDs have been swept": func(tally *Tally) {
			tally.sweep()
			tally.sweep()
		},
		"the tally has been reset": (*Tally).reset,
	} {
		var tally Tally
		kept, other := NewSource("news", web), NewSource("news", web)
		tally.Add(&kept, 1)
		forget(&tally)

		tally.Add(&other, 2)
		tally.Add(&kept, 3)
		tally.Add(&other, 4)

		if !tally.take("news", web, runOf[uint64](2, 3, 4)) {
			t.Errorf("%s: the next run is missing", name)
		}
	}
}

// Without a loss, every run is found, whatever the IDs and however many earlier ones are unclaimed.
func FuzzTallyRaisesNoFalseAlarm(f *testing.F) {
	f.Add([]byte{7, 7}, []byte{7, 7, 7, 7, 7}, uint8(1))
	f.Add([]byte{2, 3, 1}, []byte{1, 2, 3, 1, 2, 3, 1}, uint8(3))
	f.Fuzz(func(t *testing.T, unclaimed, ids []byte, size uint8) {
		var tally Tally
		for _, id := range slices.Concat(unclaimed, ids) {
			tally.Add(new(NewSource("news", web)), uint64(id))
		}

		for run := range slices.Chunk(ids, 1+int(size)) {
			if !tally.take("news", web, runOf(run...)) {
				t.Fatalf("the run %v of %v is missing, after %v", run, ids, unclaimed)
			}
		}
	})
}
