//go:build unix

package tests

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

var _ = addNemesisWorkload((*nemesisProcess).sendStandard)

// standardInterval is the time between two numbers of sendStandard.
const standardInterval = 25 * time.Millisecond

// isStandardBroadcast reports whether sendStandard broadcasts the number n.
func isStandardBroadcast(n uint64) bool { return n%3 == 0 }

// sendStandard sends one series of numbers to all peers, without naming a mode. Each number is
// either broadcast, or sent to each peer. The workload writes these records:
//
//	listed    the view has the incarnation Inc of PID, which is owed the numbers from N on
//	numbered  the calls for all numbers up to N have returned
//	told      a call or a report has said that PID may not get N; a report without an ID has N 0
func (m *nemesisProcess) sendStandard(ctx context.Context) {
	run := m.run + standardSuffix
	peers := slices.DeleteFunc(slices.Clone(m.cfg.Peers), func(pid fabric.PID) bool { return pid == m.cfg.PID })
	listed := map[uint64]bool{}
	for n := uint64(1); pause.For(ctx, standardInterval) == nil; n++ {
		for _, member := range m.node.View().Members {
			if !listed[member.Incarnation] {
				listed[member.Incarnation] = true
				m.write(nemesisRecord{Kind: "listed", PID: member.PID, Inc: member.Incarnation, Run: run, N: n})
			}
		}

		receivers := peers
		if isStandardBroadcast(n) {
			receivers = []fabric.PID{fabric.Everyone}
		}
		for _, to := range receivers {
			msg := &fabric.Message{To: to, ID: firstStandardID + n, Data: fmt.Appendf(nil, "%s %d", run, n)}
			if err := m.node.SendMsg(ctx, msg); err != nil {
				m.write(nemesisRecord{Kind: "told", PID: to, Run: run, N: n, Text: err.Error()})
			}
		}
		m.write(nemesisRecord{Kind: "numbered", Run: run, N: n})
	}
}

// A standardHistory is an index of the records of sendStandard.
type standardHistory struct {
	joinedAs map[string]uint64    // the first incarnation of each process
	runOf    map[string]string    // by process
	owedFrom map[listing]uint64   // the first number that the run owes to the incarnation
	numbered map[string]uint64    // the last number of each run
	told     map[standardCopy]int // how often a sender was told
	lastGot  map[senderReceiver]uint64
	newest   map[string]int64 // when a message of each run last arrived
}

// A listing is an incarnation in the view of a run.
type listing struct {
	run         string
	incarnation uint64
}

// A standardCopy is one number of a run, for a member or for everyone.
type standardCopy struct {
	run string
	to  fabric.PID
	n   uint64
}

func newStandardHistory(records []nemesisRecord, by []string) *standardHistory {
	h := &standardHistory{
		joinedAs: map[string]uint64{}, runOf: map[string]string{}, owedFrom: map[listing]uint64{}, numbered: map[string]uint64{},
		told: map[standardCopy]int{}, lastGot: map[senderReceiver]uint64{}, newest: map[string]int64{},
	}
	for i, r := range records {
		switch {
		case r.Kind == "joined":
			h.joinedAs[by[i]] = r.Inc
		case r.Kind == "listed":
			h.runOf[by[i]] = r.Run
			h.owedFrom[listing{run: r.Run, incarnation: r.Inc}] = r.N
		case r.Kind == "numbered":
			h.numbered[r.Run] = r.N
		case r.Kind == "told":
			h.told[standardCopy{run: r.Run, to: r.PID, n: r.N}]++
		case r.Kind == "got" && strings.HasSuffix(r.Run, standardSuffix):
			h.lastGot[senderReceiver{run: r.Run, receiver: by[i]}] = r.N
			h.newest[r.Run] = max(h.newest[r.Run], r.At)
		}
	}
	return h
}

// isOwed reports whether the guarantee of the mode Standard covers the number n for a process. It
// does not before the sender's view lists that process.
func (h *standardHistory) isOwed(d senderReceiver, n uint64) bool {
	first, listed := h.owedFrom[listing{run: d.run, incarnation: h.joinedAs[d.receiver]}]
	return listed && n >= first
}

// takeReport reports whether the sender was told of the loss of n. A report without an ID excuses
// one broadcast.
func (h *standardHistory) takeReport(d senderReceiver, n uint64) bool {
	member := fabric.PID(memberOf(d.receiver))
	if h.told[standardCopy{run: d.run, to: member, n: n}]+h.told[standardCopy{run: d.run, to: fabric.Everyone, n: n}] > 0 {
		return true
	}

	unnamed := standardCopy{run: d.run, to: member}
	if !isStandardBroadcast(n) || h.told[unnamed] == 0 {
		return false
	}
	h.told[unnamed]--
	return true
}

// checkStandard checks that no member gets a send twice, even in two processes, and no process a
// broadcast. The numbers that are owed to a process must arrive in order, and each gap must have
// been reported.
func checkStandard(records []nemesisRecord, by []string, windows []faultWindow) error {
	type arrival struct {
		senderReceiver
		n uint64
	}
	h := newStandardHistory(records, by)
	got := map[arrival]bool{}
	last := map[senderReceiver]uint64{}
	var wrong []error
	for i, r := range records {
		if r.Kind != "got" || !strings.HasSuffix(r.Run, standardSuffix) {
			continue
		}
		d := senderReceiver{run: r.Run, receiver: by[i]}
		fail := func(format string, args ...any) {
			what := fmt.Sprintf(format, args...)
			wrong = append(wrong, fmt.Errorf("%s %s from %s (%s), during: %s", d.receiver, what, r.PID, d.run, faultAt(windows, r.At)))
		}

		key := arrival{senderReceiver: d, n: r.N}
		if !isStandardBroadcast(r.N) {
			key.receiver = memberOf(d.receiver)
		}
		if got[key] {
			fail("got %d twice", r.N)
		}
		got[key] = true
		if !h.isOwed(d, r.N) {
			continue
		}

		if r.N < last[d] {
			fail("got %d after %d", r.N, last[d])
		}
		senderHadTime := r.At < h.newest[r.Run]-reportedWithin.Nanoseconds()
		for n := last[d] + 1; n < r.N && senderHadTime; n++ {
			if h.isOwed(d, n) && !h.takeReport(d, n) {
				fail("got %d, and nobody was told what became of %d", r.N, n)
			}
		}
		last[d] = max(last[d], r.N)
	}
	return errors.Join(wrong...)
}

func (l *nemesisLog) standardHistory() *standardHistory {
	l.mu.Lock()
	defer l.mu.Unlock()
	return newStandardHistory(l.records, l.writers)
}

// awaitStandard waits until each member has got a Standard message that each other member has sent
// after the last fault. Otherwise checkStandard would not notice a flow that has stopped.
func (nm *nemesis) awaitStandard() {
	nm.t.Helper()
	before := nm.log.standardHistory()
	nodetest.Until(nm.t, func() error {
		h := nm.log.standardHistory()
		for _, from := range nm.processes() {
			for _, to := range nm.processes() {
				run := h.runOf[from]
				if got := h.lastGot[senderReceiver{run: run, receiver: to}]; from != to && got <= before.numbered[run] {
					return fmt.Errorf("%s has got %d from %s in mode Standard, want more than %d", to, got, from, before.numbered[run])
				}
			}
		}
		return nil
	})
}

func TestNemesisStandardChecker(t *testing.T) {
	const run = "r" + standardSuffix
	told := func(to fabric.PID, n uint64) []nemesisRecord {
		return []nemesisRecord{{Kind: "told", PID: to, Run: run, N: n}}
	}
	for name, row := range map[string]struct {
		got, successorGot []uint64 // 3 and 6 are broadcasts, and the numbers are owed from 2 on
		ofSender          []nemesisRecord
		want              string
	}{
		"all in order":                       {got: []uint64{1, 2, 3, 4}},
		"a loss before the view lists it":    {got: []uint64{2, 3, 4}},
		"the first owed number is lost":      {got: []uint64{3, 4}, want: "became of 2"},
		"a lost broadcast":                   {got: []uint64{2, 4}, want: "became of 3"},
		"a reported broadcast":               {got: []uint64{2, 4}, ofSender: told("b", 3)},
		"a refused broadcast":                {got: []uint64{2, 4}, ofSender: told(fabric.Everyone, 3)},
		"a report for another member":        {got: []uint64{2, 4}, ofSender: told("c", 3), want: "became of 3"},
		"one unnamed report, two broadcasts": {got: []uint64{2, 4, 5, 7}, ofSender: told("b", 0), want: "became of 6"},
		"an unnamed report, a lost send":     {got: []uint64{2, 3, 5}, ofSender: told("b", 0), want: "became of 4"},
		"a broadcast after a later send":     {got: []uint64{2, 4, 3}, ofSender: told("b", 3), want: "3 after 4"},
		"a duplicate":                        {got: []uint64{2, 3, 3}, want: "3 twice"},
		"a successor gets a send again":      {got: []uint64{2}, successorGot: []uint64{2}, want: "2 twice"},
	} {
		l := newNemesisLog()
		for _, r := range append(row.ofSender, nemesisRecord{Kind: "listed", PID: "b", Inc: 7, Run: run, N: 2}) {
			l.add("a#1", r)
		}
		l.add("c#1", nemesisRecord{Kind: "got", PID: "a", Run: run, N: 9, At: time.Minute.Nanoseconds()}) // the sender lives on
		l.add("b#1", nemesisRecord{Kind: "joined", Inc: 7})
		for process, numbers := range map[string][]uint64{"b#1": row.got, "b#2": row.successorGot} {
			for _, n := range numbers {
				l.add(process, nemesisRecord{Kind: "got", PID: "a", Run: run, N: n})
			}
		}

		err := l.check(nil)
		if (err == nil) != (row.want == "") || err != nil && !strings.Contains(err.Error(), row.want) {
			t.Errorf("%s: got %v, want %q", name, err, row.want)
		}
	}
}
