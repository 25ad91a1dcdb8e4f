package broadcast

// maxLogBytes limits what a sender keeps for repairs. All members share one log, so that many
// crashes cost no more than one.
const maxLogBytes = 16 << 20

// entryOverhead is what an entry counts for beside its frame, so that tiny broadcasts are limited
// too.
const entryOverhead = 64

// An entry is one publish, which may have many broadcasts.
type entry struct {
	frame  []byte // never modified
	before uint64 // the broadcasts in all earlier entries
}

// A log has a sender's latest publishes of broadcasts. They are numbered from 1.
type log struct {
	last     uint64  // the number of the latest publish
	messages uint64  // the broadcasts in all publishes
	entries  []entry // the publishes up to last that are still kept
	bytes    int
}

// A cursor is a place in the log. It stays valid when the entries around it are dropped.
type cursor struct {
	number uint64 // of the next publish
	before uint64 // the broadcasts in all earlier publishes
}

// append adds a frame with the given count of broadcasts, and drops the oldest frames if the log is
// full.
func (l *log) append(frame []byte, count int) {
	l.last++
	l.entries = append(l.entries, entry{frame: frame, before: l.messages})
	l.messages += uint64(count)
	l.bytes += cap(frame) + entryOverhead

	for l.bytes > maxLogBytes {
		l.dropBefore(l.oldest() + 1)
	}
}

// oldest returns the lowest number that is kept, or the next number if none is.
func (l *log) oldest() uint64 { return l.last + 1 - uint64(len(l.entries)) }

// dropBefore drops the entries below a number.
func (l *log) dropBefore(number uint64) {
	for len(l.entries) > 0 && l.oldest() < number {
		l.bytes -= cap(l.entries[0].frame) + entryOverhead
		l.entries[0] = entry{}
		l.entries = l.entries[1:]
	}
	if len(l.entries) == 0 {
		l.entries = nil
	}
}

// end returns the place of the next publish.
func (l *log) end() cursor { return cursor{number: l.last + 1, before: l.messages} }

// cursorAt returns the place of a number, which must be at least oldest.
func (l *log) cursorAt(number uint64) cursor {
	if number > l.last {
		return l.end()
	}
	return cursor{number: number, before: l.entries[number-l.oldest()].before}
}

// frame returns the frame with a number from oldest to last.
func (l *log) frame(number uint64) []byte { return l.entries[number-l.oldest()].frame }
