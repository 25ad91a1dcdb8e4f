package wire

import "strings"

// MaxSteps limits the encoded steps of an IDList, in bytes, and so the length of a subject.
const MaxSteps = 180

// An IDList encodes the IDs of a frame's messages for the frame's tag, so that the server's 503 identifies
// every message that was not received. The tag has the first ID, and then the differences between
// consecutive IDs, called steps. The steps are run-length encoded:
//
//	steps = step [":" times] ["_" steps]
//
// step and times are base 62 numbers.
type IDList struct {
	First, last uint64
	n           int
	text        []byte // all runs but the last, which may still grow
	step        uint64 // the step of the last run
	times       int    // how many steps the last run has
}

// Add appends an id. It returns false, and changes nothing, if the text would become too long or id
// is not greater than the last one.
func (i *IDList) Add(id uint64) bool {
	switch {
	case i.n == 0:
		i.First = id
	case id <= i.last:
		return false
	case i.times > 0 && id-i.last == i.step:
		i.times++
	default:
		if len(i.text)+2*maxIDLen+len(":_") > MaxSteps {
			return false
		}
		i.text = i.appendRun(i.text)
		i.step, i.times = id-i.last, 1
	}
	i.last = id
	i.n++
	return true
}

// appendRun appends the last run to b, the text of the runs before it.
func (i *IDList) appendRun(b []byte) []byte {
	if i.times == 0 {
		return b
	}
	if len(b) > 0 {
		b = append(b, '_')
	}
	b = AppendID(b, i.step)
	if i.times > 1 {
		b = AppendID(append(b, ':'), uint64(i.times))
	}
	return b
}

// AppendSteps appends the text of the steps.
func (i *IDList) AppendSteps(b []byte) []byte {
	b = append(b, i.text...)
	if i.times > 0 && len(i.text) > 0 {
		b = append(b, '_')
	}
	run := IDList{step: i.step, times: i.times}
	return append(b, run.appendRun(nil)...)
}

// MaxFrameItems bounds the messages of one frame.
const MaxFrameItems = 4096

// EachID calls f with each ID of an encoded IDList, starting with first. It returns false if the steps are
// malformed or there are more than MaxFrameItems IDs. In that case f has already been called for the IDs
// before the error.
func EachID(first uint64, steps string, f func(id uint64)) bool {
	f(first)
	id, n := first, 1
	for run := range strings.SplitSeq(steps, "_") {
		step, times, several := strings.Cut(run, ":")
		d, ok := ParseID(step)
		k := uint64(1)
		if ok && several {
			k, ok = ParseID(times)
		}
		if !ok || k > MaxFrameItems || n+int(k) > MaxFrameItems {
			return false
		}
		for range k {
			id += d
			f(id)
		}
		n += int(k)
	}
	return true
}
