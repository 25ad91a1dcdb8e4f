//go:build unix

package tests

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	// consumeRecovery is how long a healthy key may wait after the last fault has ended.
	consumeRecovery = 30 * time.Second
	// resumeGrace is how long a process that was paused may take to notice that its lease has expired.
	resumeGrace = 2 * time.Second
)

// An inputMessage is a message of the stream that the group consumes.
type inputMessage struct {
	seq    uint64
	key    string
	script handlerScript
}

// needsOperator reports whether the message holds up its key for longer than a few attempts.
func (m inputMessage) needsOperator() bool { return m.script.Hang || m.script.FailUntil > 0 }

// A handlerCall is one call of a handler, assembled from the records of its process.
type handlerCall struct {
	process    string
	key        string
	seq, token uint64
	began      int64
	released   int64 // when it returned or its context was canceled, or when its process was last known to live
	succeeded  int64 // when it returned nil, or 0
}

// A consumeHistory is everything that the checker knows about the consume group. It uses nothing that the group has
// stored about its own progress.
type consumeHistory struct {
	inputs  []inputMessage // in the order of the input stream
	outputs []uint64       // the input that each output belongs to, in the order of the output stream
	calls   []handlerCall
	skips   map[uint64][]int64         // when OnSkip was called, by sequence
	retries map[uint64]int64           // when a retry was requested that the group then accepted
	pauses  map[string][]nemesisRecord // by process
	// deadline is the time by which every message of a healthy key must have been handled.
	deadline int64
}

// consumeHistory returns the part of the history that is in the log.
func (l *nemesisLog) consumeHistory() consumeHistory {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := consumeHistory{skips: map[uint64][]int64{}, retries: map[uint64]int64{}, pauses: map[string][]nemesisRecord{}}
	type callID struct {
		process string
		number  uint64
	}
	index, lastAlive := map[callID]int{}, map[string]int64{}
	for i, r := range l.records {
		process := l.writers[i]
		id := callID{process, r.Call}
		lastAlive[process] = max(lastAlive[process], r.At)
		switch r.Kind {
		case "handler-began":
			index[id] = len(h.calls)
			h.calls = append(h.calls, handlerCall{process: process, key: r.Key, seq: r.N, token: r.Token, began: r.At, released: math.MaxInt64})
		case "handler-canceled", "handler-returned":
			call := &h.calls[index[id]]
			call.released = min(call.released, r.At)
			if r.OK {
				call.succeeded = r.At
			}
		case "skipped":
			h.skips[r.N] = append(h.skips[r.N], r.At)
		case "retried":
			h.retries[r.N] = r.At
		case "paused":
			h.pauses[process] = append(h.pauses[process], r)
		}
	}
	for i, call := range h.calls {
		h.calls[i].released = min(call.released, lastAlive[call.process])
	}
	slices.SortStableFunc(h.calls, func(a, b handlerCall) int { return cmp.Compare(a.began, b.began) })
	return h
}

// check returns the violations of the guarantees of package consume, at most ten of each kind.
func (h consumeHistory) check() error {
	var all []error
	for _, list := range [][]error{h.missing(), h.wrongOutputs(), h.outOfOrder(), h.overlaps(), h.late()} {
		all = append(all, list[:min(len(list), 10)]...)
		if len(list) > 10 {
			all = append(all, fmt.Errorf("and %d more like that", len(list)-10))
		}
	}
	return errors.Join(all...)
}

// missing finds the messages that have no output although they were not skipped, or were retried after their last skip.
func (h consumeHistory) missing() (wrong []error) {
	stored := map[uint64]bool{}
	for _, seq := range h.outputs {
		stored[seq] = true
	}
	for _, m := range h.inputs {
		skips := h.skips[m.seq]
		switch {
		case len(skips) > 0 && !m.needsOperator():
			wrong = append(wrong, fmt.Errorf("missing: message %d of key %s was skipped without a request", m.seq, m.key))
		case stored[m.seq]:
		case len(skips) == 0:
			wrong = append(wrong, fmt.Errorf("missing: message %d of key %s has no output", m.seq, m.key))
		case h.retries[m.seq] > slices.Max(skips):
			wrong = append(wrong, fmt.Errorf("missing: message %d of key %s has no output after its retry", m.seq, m.key))
		}
	}
	return wrong
}

// wrongOutputs finds outputs that are stored twice, out of order, or although no handler has succeeded.
func (h consumeHistory) wrongOutputs() (wrong []error) {
	keyOf := map[uint64]string{} // of the messages whose handler has succeeded
	for _, call := range h.calls {
		if call.succeeded > 0 {
			keyOf[call.seq] = call.key
		}
	}
	stored, newest := map[uint64]bool{}, map[string]uint64{}
	for _, seq := range h.outputs {
		switch key, succeeded := keyOf[seq]; {
		case stored[seq]:
			wrong = append(wrong, fmt.Errorf("duplicate: the output of message %d of key %s is stored twice", seq, key))
		case !succeeded:
			wrong = append(wrong, fmt.Errorf("phantom: message %d has an output, but no handler has succeeded", seq))
		case seq > newest[key]:
			newest[key] = seq
		case len(h.skips[seq]) == 0: // a skipped message may be retried between later ones
			wrong = append(wrong, fmt.Errorf("order: the output of message %d of key %s follows that of %d", seq, key, newest[key]))
		}
		stored[seq] = true
	}
	return wrong
}

// outOfOrder finds handlers that began before the previous message of their key had succeeded or was skipped.
func (h consumeHistory) outOfOrder() (wrong []error) {
	previous, last := map[uint64]uint64{}, map[string]uint64{}
	for _, m := range h.inputs {
		previous[m.seq], last[m.key] = last[m.key], m.seq
	}
	finished := map[uint64]int64{} // the first time
	for seq, times := range h.skips {
		finished[seq] = slices.Min(times)
	}
	for _, call := range h.calls {
		if call.succeeded > 0 {
			finished[call.seq] = min(call.succeeded, cmp.Or(finished[call.seq], math.MaxInt64))
		}
	}
	for _, call := range h.calls {
		if before := previous[call.seq]; before > 0 && (finished[before] == 0 || finished[before] > call.began) {
			wrong = append(wrong, fmt.Errorf("order: %s began message %d of key %s before %d was finished", call.process, call.seq, call.key, before))
		}
	}
	return wrong
}

// overlaps finds keys that had two owners: two handlers ran at once with live contexts, a token went down, or two
// processes had the same token. A lease cannot stop a paused process, so only the tokens protect against that one.
func (h consumeHistory) overlaps() (wrong []error) {
	running, newest := map[string][]handlerCall{}, map[string]handlerCall{} // by key
	for _, call := range h.calls {
		running[call.key] = slices.DeleteFunc(running[call.key], func(o handlerCall) bool { return o.released <= call.began })
		for _, other := range running[call.key] {
			older := other
			if call.token < other.token {
				older = call
			}
			if end := min(call.released, other.released); call.token == other.token || !h.wasPaused(older.process, end) {
				wrong = append(wrong, fmt.Errorf("owner: key %s was at %s (message %d) and at %s (message %d) for %v",
					call.key, other.process, other.seq, call.process, call.seq, time.Duration(end-call.began)))
			}
		}
		running[call.key] = append(running[call.key], call)
		switch top := newest[call.key]; {
		case call.token > top.token:
			newest[call.key] = call
		case call.token == top.token && call.process != top.process:
			wrong = append(wrong, fmt.Errorf("owner: %s and %s had token %d for key %s", top.process, call.process, call.token, call.key))
		case call.token < top.token && !h.wasPaused(call.process, call.began):
			wrong = append(wrong, fmt.Errorf("owner: %s began key %s with token %d after %s had %d", call.process, call.key, call.token, top.process, top.token))
		}
	}
	return wrong
}

// wasPaused reports whether a process was paused at a time, or had just been resumed.
func (h consumeHistory) wasPaused(process string, at int64) bool {
	return slices.ContainsFunc(h.pauses[process], func(p nemesisRecord) bool { return p.At <= at && at <= p.Done+int64(resumeGrace) })
}

// late finds the healthy keys that were still waiting at the deadline.
func (h consumeHistory) late() (wrong []error) {
	handledAt := map[uint64]int64{} // the last time, because an earlier success may not have been stored
	for _, call := range h.calls {
		handledAt[call.seq] = max(handledAt[call.seq], call.succeeded)
	}
	waiting := map[string]uint64{}
	for _, m := range slices.Backward(h.healthyInputs()) {
		if at := handledAt[m.seq]; at == 0 || at > h.deadline {
			waiting[m.key] = m.seq
		}
	}
	for _, key := range slices.Sorted(maps.Keys(waiting)) {
		wrong = append(wrong, fmt.Errorf("stall: healthy key %s still waited at message %d, %v after the last fault", key, waiting[key], consumeRecovery))
	}
	return wrong
}

// healthyInputs returns the messages of the keys that never need the operator.
func (h consumeHistory) healthyInputs() []inputMessage {
	unhealthy := map[string]bool{}
	for _, m := range h.inputs {
		unhealthy[m.key] = unhealthy[m.key] || m.needsOperator()
	}
	return slices.DeleteFunc(slices.Clone(h.inputs), func(m inputMessage) bool { return unhealthy[m.key] })
}

// The checker accepts correct histories, and names the violation in each doctored one.
func TestNemesisConsumeChecker(t *testing.T) {
	// In the correct history, "a" handles 1 and 2 of key k, and "b" takes over for 3. Message 4 of key p is skipped, 5 is
	// handled, and then 4 is retried.
	type script struct {
		log      *nemesisLog
		outputs  []uint64
		deadline int64
	}
	const second = int64(time.Second)
	call := func(s *script, process string, seq, token uint64, began, returned int64) {
		key, number := "k", uint64(len(s.log.records))
		if seq > 3 {
			key = "p"
		}
		s.log.add(process, nemesisRecord{Kind: "handler-began", At: began * second, Call: number, Key: key, N: seq, Token: token})
		s.log.add(process, nemesisRecord{Kind: "handler-returned", At: returned * second, Call: number, OK: true})
	}
	unfinished := func(s *script, more ...nemesisRecord) { // "a" begins message 2 again, before "b" takes over
		s.log.add("a#1", nemesisRecord{Kind: "handler-began", At: 5 * second, Call: 99, Key: "k", N: 2, Token: 1})
		for _, r := range more {
			s.log.add("a#1", r)
		}
	}
	alive := nemesisRecord{Kind: "event", At: 20 * second}
	without := func(s *script, seq uint64) { // removes the calls for a message
		for i, r := range s.log.records {
			if r.Kind == "handler-began" && r.N == seq {
				s.log.records[i].Kind, s.log.records[i+1].Kind = "", ""
			}
		}
	}
	for _, tt := range []struct {
		name, want string
		doctor     func(s *script)
	}{
		{"correct", "", func(*script) {}},
		{"handled again after a takeover", "", func(s *script) { call(s, "b#1", 2, 2, 8, 9) }},
		{"killed in a handler", "", func(s *script) { unfinished(s) }},
		{"canceled before the takeover", "", func(s *script) {
			unfinished(s, nemesisRecord{Kind: "handler-canceled", At: 9 * second, Call: 99}, alive)
		}},
		{"paused in a handler", "", func(s *script) {
			unfinished(s, nemesisRecord{Kind: "paused", At: 6 * second, Done: 19 * second}, alive)
		}},
		{"still running after the takeover", "owner: key k", func(s *script) { unfinished(s, alive) }},
		{"paused at another time", "owner: key k", func(s *script) { unfinished(s, nemesisRecord{Kind: "paused", At: 1, Done: 2}, alive) }},
		{"old token", "owner: a#1 began", func(s *script) { call(s, "a#1", 3, 1, 15, 16) }},
		{"shared token", "owner: b#1 and a#1", func(s *script) { call(s, "a#1", 3, 2, 15, 16) }},
		{"output missing", "missing: message 2", func(s *script) { s.outputs = []uint64{1, 3, 5, 4} }},
		{"retry dropped", "missing: message 4", func(s *script) { s.outputs = []uint64{1, 2, 3, 5} }},
		{"healthy message skipped", "missing: message 2", func(s *script) { s.log.add("a#1", nemesisRecord{Kind: "skipped", At: 4 * second, N: 2}) }},
		{"output twice", "duplicate:", func(s *script) { s.outputs = append(s.outputs, 4) }},
		{"output without a handler", "phantom:", func(s *script) { without(s, 4) }},
		{"outputs swapped", "order: the output", func(s *script) { s.outputs = []uint64{2, 1, 3, 5, 4} }},
		{"handled too early", "order: a#1 began", func(s *script) { call(s, "a#1", 3, 1, 2, 3) }},
		{"handled too late", "stall:", func(s *script) { s.deadline = 10 * second }},
		{"never handled", "stall:", func(s *script) { without(s, 3) }},
	} {
		s := &script{log: newNemesisLog(), outputs: []uint64{1, 2, 3, 5, 4}, deadline: 30 * second}
		call(s, "a#1", 1, 1, 1, 2)
		call(s, "a#1", 2, 1, 3, 4)
		call(s, "b#1", 3, 2, 10, 11)
		s.log.add("b#1", nemesisRecord{Kind: "skipped", At: 12 * second, N: 4})
		call(s, "b#1", 5, 2, 13, 14)
		s.log.add("operator", nemesisRecord{Kind: "retried", At: 40 * second, N: 4})
		call(s, "b#1", 4, 2, 41, 42)
		tt.doctor(s)
		h := s.log.consumeHistory()
		h.outputs, h.deadline = s.outputs, s.deadline
		h.inputs = []inputMessage{{seq: 1, key: "k"}, {seq: 2, key: "k"}, {seq: 3, key: "k"}, {4, "p", handlerScript{FailUntil: 1}}, {seq: 5, key: "p"}}
		if err := h.check(); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
	}
}
