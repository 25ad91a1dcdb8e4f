package mail

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestSeen: the newest 65 536 ids are known, whatever came before, and not twice as many
// and more are kept.
func TestSeen(t *testing.T) {
	var s recentIDs
	const total, newest = 200_000, 65_536
	for i := range total {
		if !s.add(strconv.Itoa(i)) {
			t.Fatalf("%d is not new", i)
		}
		if n := len(s.current) + len(s.previous); n > 2*newest {
			t.Fatalf("%d ids are kept", n)
		}
	}
	for i := total - newest; i < total; i++ {
		if s.add(strconv.Itoa(i)) {
			t.Fatalf("%d of %d is forgotten", i, total)
		}
	}
	if !s.add("0") {
		t.Error("the first is still known")
	}
	s.remove(strconv.Itoa(total - 1))
	if !s.add(strconv.Itoa(total - 1)) {
		t.Error("what was removed is still known")
	}
}

// A duplicate of a recent ID is detected, even just before and just after a generation becomes full.
func TestSeenAcrossAFullGeneration(t *testing.T) {
	natstest.Medium(t)
	for _, total := range []int{1, idsPerGeneration - 1, idsPerGeneration, idsPerGeneration + 1, 2*idsPerGeneration - 1, 2 * idsPerGeneration, 2*idsPerGeneration + 1} {
		for _, age := range []int{1, idsPerGeneration / 2, idsPerGeneration} { // the age of the duplicated ID
			if age > total {
				continue
			}
			var s recentIDs
			for i := range total {
				if !s.add(strconv.Itoa(i)) {
					t.Fatalf("%d is not new", i)
				}
			}
			for range 2 {
				if again := total - age; s.add(strconv.Itoa(again)) {
					t.Errorf("after %d, %d is new again", total, again)
				}
			}
			if !s.add(strconv.Itoa(total)) {
				t.Errorf("%d is not new", total)
			}
		}
	}
}

// TestSeenKeepsIDsOnly: an id is a part of the text of a message's headers, and does not keep that text in memory.
func TestSeenKeepsIDsOnly(t *testing.T) {
	heap := func() int64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	var s recentIDs
	before := heap()
	for i := range 1000 {
		headers := fmt.Sprintf("%08d", i) + strings.Repeat("x", 32<<10)
		s.add(headers[:8])
	}
	if grown := heap() - before; grown > 4<<20 {
		t.Errorf("1000 ids take %d KiB", grown>>10)
	}
	if s.add("00000007") {
		t.Error("an id is not known again")
	}
}
