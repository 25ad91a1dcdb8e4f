package detector

import "time"

const (
	// A tick is late if it runs lateTickDelay after it was due. That is rare with one busy process
	// for each core, and true of every fifth tick with eight, when votes begin to split repeatedly.
	lateTickDelay = 3 * time.Millisecond
	// A server is starved from the time when that many of its last starvationWindow ticks were late,
	// until fewer than half as many are. The window is long so that a brief burst does not count.
	starvedLateTicks = 16
	starvationWindow = 100
)

// A starvationMeter tells from the delays of a server's ticks whether it is starved of CPU. It counts
// late ticks instead of adding their delays, so that one long pause is no starvation.
type starvationMeter struct {
	late    [starvationWindow]bool // by the number of the tick, modulo the window
	count   int                    // of the late ones
	starved bool
}

func (m *starvationMeter) record(tick int, delay time.Duration) {
	slot := &m.late[tick%starvationWindow]
	if *slot {
		m.count--
	}
	*slot = delay >= lateTickDelay
	if *slot {
		m.count++
	}

	switch {
	case m.count >= starvedLateTicks:
		m.starved = true
	case m.count < starvedLateTicks/2:
		m.starved = false
	}
}
