//go:build unix

package tests

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// The checker accepts correct histories and rejects doctored ones.
func TestNemesisChecker(t *testing.T) {
	term := func(pid string, at int64, number, token uint64) nemesisRecord {
		return nemesisRecord{Kind: "term", PID: fabric.PID(pid), At: at, Term: number, Token: token}
	}
	believes := func(at int64, token uint64) nemesisRecord {
		return nemesisRecord{Kind: "believes", At: at, Token: token}
	}
	holds := func(at int64, token uint64) nemesisRecord {
		return nemesisRecord{Kind: "holds", N: 3, At: at, Done: at + 1, Token: token}
	}
	got := func(n uint64) nemesisRecord { return nemesisRecord{Kind: "got", PID: "a", Run: "r", N: n} }
	sent := func(n uint64) nemesisRecord { return nemesisRecord{Kind: "sent", PID: "b", Run: "r", N: n, OK: true} }
	linkGot := func(at int64, n uint64) nemesisRecord {
		return nemesisRecord{Kind: "got", At: at * time.Second.Nanoseconds(), PID: "a", Run: "r" + reliableSuffix, N: n}
	}
	gap := []nemesisRecord{linkGot(1, 1), linkGot(2, 3), linkGot(4, 4)}
	lost := nemesisRecord{Kind: "lost", PID: "b", Run: "r" + reliableSuffix, N: 2}
	frozen := []faultWindow{{"pause-server", 0, 9 * time.Second.Nanoseconds()}}
	elsewhere := holds(9, 10)
	elsewhere.N = 4
	for name, tt := range map[string]struct {
		records []nemesisRecord
		by      string
		ok      bool
		windows []faultWindow
	}{
		"terms in turn":                        {[]nemesisRecord{term("a", 1, 1, 10), believes(2, 10), term("b", 3, 2, 20), believes(4, 20)}, "a#1", true, nil},
		"two believers":                        {[]nemesisRecord{term("a", 1, 1, 10), term("b", 3, 2, 20), believes(4, 10)}, "a#1", false, nil},
		"checked before":                       {[]nemesisRecord{term("a", 1, 1, 10), term("b", 3, 2, 20), believes(3, 10)}, "a#1", true, nil},
		"a token twice":                        {[]nemesisRecord{term("a", 1, 1, 10), term("b", 3, 2, 10)}, "a#1", false, nil},
		"a token that fell":                    {[]nemesisRecord{term("a", 1, 3, 10), term("b", 3, 2, 20)}, "a#1", false, nil},
		"a new bucket":                         {[]nemesisRecord{term("a", 1, 3, 10), term("b", 3, 1, 20)}, "a#1", true, []faultWindow{{kind: "bucket-deleted"}}},
		"in order with a gap":                  {[]nemesisRecord{got(1), got(3)}, "b#1", true, nil},
		"twice":                                {[]nemesisRecord{got(1), got(1)}, "b#1", false, nil},
		"out of order":                         {[]nemesisRecord{got(2), got(1)}, "b#1", false, nil},
		"late from a frozen server":            {[]nemesisRecord{got(2), got(1)}, "b#1", true, []faultWindow{{"pause-server", 0, 1}}},
		"twice from a frozen server":           {[]nemesisRecord{got(2), got(1), got(1)}, "b#1", false, []faultWindow{{"pause-server", 0, 1}}},
		"out of order in another fault":        {[]nemesisRecord{got(2), got(1)}, "b#1", false, []faultWindow{{"isolate-server", 0, 1}}},
		"an index in turn":                     {[]nemesisRecord{holds(1, 10), holds(3, 10), holds(5, 20)}, "a#1", true, nil},
		"an index held twice":                  {[]nemesisRecord{holds(1, 10), holds(3, 20), holds(5, 10)}, "a#1", false, nil},
		"asked as it was handed over":          {[]nemesisRecord{holds(4, 20), holds(5, 10)}, "a#1", true, nil},
		"told late":                            {[]nemesisRecord{holds(5, 20), holds(1, 10)}, "a#1", true, nil},
		"another index":                        {[]nemesisRecord{holds(1, 10), holds(3, 20), elsewhere}, "a#1", true, nil},
		"reliable, late":                       {[]nemesisRecord{linkGot(1, 2), linkGot(2, 1)}, "b#1", false, frozen},
		"reliable, one left out":               {gap, "b#1", false, nil},
		"reliable, the sender was killed then": {gap[:2], "b#1", true, nil},
		"answered and not got":                 {[]nemesisRecord{sent(1)}, "a#1", false, nil},
	} {
		l := newNemesisLog()
		for _, r := range tt.records {
			l.add(tt.by, r)
		}
		if err := l.check(tt.windows); (err == nil) != tt.ok {
			t.Errorf("%s: %v, want ok %v", name, err, tt.ok)
		}
	}
	for name, tt := range map[string]struct {
		ofB, ofA []nemesisRecord
		ok       bool
		windows  []faultWindow
	}{
		"a token of two processes":   {[]nemesisRecord{holds(2, 10)}, []nemesisRecord{holds(1, 10)}, false, nil},
		"got and answered":           {[]nemesisRecord{got(1)}, []nemesisRecord{sent(1)}, true, nil},
		"answered, and it came late": {[]nemesisRecord{got(2), got(1)}, []nemesisRecord{sent(1)}, false, frozen},
		"left out and reported":      {gap, []nemesisRecord{lost}, true, nil},
	} {
		l := newNemesisLog()
		for _, r := range tt.ofB {
			l.add("b#1", r)
		}
		for _, r := range tt.ofA {
			l.add("a#1", r)
		}
		if err := l.check(tt.windows); (err == nil) != tt.ok {
			t.Errorf("%s: %v, want ok %v", name, err, tt.ok)
		}
	}
}

// The log knows which messages of mode Reliable have not arrived.
func TestNemesisLogListsMissingMessages(t *testing.T) {
	l := newNemesisLog()
	run := "r" + reliableSuffix
	now := []string{"a#1", "b#2"}
	l.add("a#1", nemesisRecord{Kind: "linked", PID: "b", Run: run, N: 9})
	l.add("c#1", nemesisRecord{Kind: "linked", PID: "b", Run: "gone" + reliableSuffix, N: 9})
	l.add("b#1", nemesisRecord{Kind: "got", PID: "a", Run: run, N: 9}) // another process
	l.add("b#2", nemesisRecord{Kind: "got", PID: "a", Run: run, N: 8})
	last := l.lastReliableSent(now)
	if missing := l.missing(last, now); len(missing) != 1 {
		t.Errorf("missing %v, want one of a", missing)
	}
	l.add("a#1", nemesisRecord{Kind: "lost", PID: "b", Run: run, N: 9})
	if missing := l.missing(last, now); len(missing) != 0 {
		t.Errorf("missing %v, after it was reported", missing)
	}
	if n := l.lastReliableSent(now)[reliableLink{run, "b"}]; n != 8 {
		t.Errorf("the last message in flight is %d, want 8, because 9 was reported lost", n)
	}
}
