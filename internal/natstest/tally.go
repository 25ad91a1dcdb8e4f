package natstest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
)

// A Tally records which number each of several observers saw last, and signals when enough of them agree.
// It is safe for concurrent use.
type Tally struct {
	mu     sync.Mutex // guards the fields below
	saw    []int
	counts map[int]int // for each number, how many observers saw it last
	want   int
	need   int
	all    chan struct{} // closed when enough observers saw the wanted number; nil if nobody waits
}

// NewTally returns the Tally of n observers, who have seen 0.
func NewTally(n int) *Tally {
	return &Tally{saw: make([]int, n), counts: map[int]int{0: n}}
}

// Saw says that observer i has seen the number.
func (t *Tally) Saw(i, number int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[t.saw[i]]--
	t.saw[i] = number
	t.counts[number]++
	t.signalIfAgreed()
}

// Agreed returns a channel that is closed when that many observers have seen number last. It abandons the
// channel of the previous call.
func (t *Tally) Agreed(number, observers int) <-chan struct{} {
	all := make(chan struct{})
	t.mu.Lock()
	defer t.mu.Unlock()
	t.want, t.need, t.all = number, observers, all
	t.signalIfAgreed()
	return all
}

// String says how many observers saw which numbers last, as in "99 saw 100, 1 saw 101".
func (t *Tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var parts []string
	for _, number := range slices.Sorted(maps.Keys(t.counts)) {
		if n := t.counts[number]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d saw %d", n, number))
		}
	}
	return strings.Join(parts, ", ")
}

// signalIfAgreed closes t.all if enough observers agree. The caller holds t.mu.
func (t *Tally) signalIfAgreed() {
	if t.all != nil && t.counts[t.want] >= t.need {
		close(t.all)
		t.all = nil
	}
}
