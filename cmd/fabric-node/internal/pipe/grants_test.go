package pipe

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// lasts is a lease that ends after this time.
type lasts time.Duration

func (l lasts) Left() time.Duration { return time.Duration(l) }

// Each case is a story: what happens to the ledger, and what it says then.
func TestLedger(t *testing.T) {
	boss, crawl := role{roleElection, "boss"}, role{roleGroup, "crawl"}
	for _, tt := range []struct {
		name string
		does func(*ledger) []any
		want string
	}{
		{"a stop is open until it is answered, and what it is about is held until then", func(l *ledger) []any {
			l.give(boss, []int{0}, lasts(3))
			re := askStop(l, boss, 0)
			_, before := l.left(boss)
			_, wrong := l.find(opReply, re)
			_, err := l.find(opStopped, re)
			l.settle(re)
			_, after := l.left(boss)
			_, again := l.find(opStopped, re)
			return []any{re, before, wrong != nil, err, after, again != nil}
		}, "1 true true <nil> false true"},
		{"a stop for some indices leaves the others", func(l *ledger) []any {
			l.give(crawl, []int{2, 3, 4}, lasts(3))
			l.settle(askStop(l, crawl, 2, 4))
			return []any{len(l.held), l.held[grant{crawl, 3}] != nil}
		}, "1 true"},
		{"nobody is asked to stop what he does not have", func(l *ledger) []any {
			l.give(crawl, []int{2}, lasts(3))
			return []any{askStop(l, crawl, 3), askStop(l, boss, 0), askStop(l, crawl, 2, 3)}
		}, "0 0 1"},
		{"who has resigned has answered what was open, and only that", func(l *ledger) []any {
			l.give(boss, []int{0}, lasts(3))
			l.give(crawl, []int{0}, lasts(3))
			askStop(l, boss, 0)
			other := askStop(l, crawl, 0)
			l.giveBack(boss)
			_, err := l.find(opStopped, other)
			return []any{len(l.owed), len(l.held), err}
		}, "1 1 <nil>"},
		{"the end of the program answers everything, and nothing is asked after it", func(l *ledger) []any {
			l.give(boss, []int{0}, lasts(3))
			askStop(l, boss, 0)
			l.ask(&debt{answer: opReply, settled: make(chan struct{})})
			l.close()
			l.give(boss, []int{0}, lasts(3))
			late := l.ask(&debt{answer: opReply, settled: make(chan struct{})})
			return []any{len(l.owed), len(l.held), late, l.unanswered()}
		}, "0 0 0 0"},
		{"the shortest lease counts", func(l *ledger) []any {
			l.give(crawl, []int{0}, lasts(5))
			l.give(crawl, []int{1}, lasts(0))
			l.give(boss, []int{0}, lasts(7))
			ofCrawl, _ := l.left(crawl)
			ofBoss, _ := l.left(boss)
			ofAll, _ := l.left(role{})
			ofNone, has := l.left(role{roleElection, "other"})
			return []any{int(ofCrawl), int(ofBoss), int(ofAll), int(ofNone), has}
		}, "0 7 0 0 false"},
		{"an id is free again when its line has a result", func(l *ledger) []any {
			first, second, other := l.begin("7"), l.begin("7"), l.begin(`"7"`)
			l.end("7")
			return []any{first, second != nil, other, l.begin("7"), l.begin(""), l.begin("")}
		}, "<nil> true <nil> <nil> <nil> <nil>"},
		{"messages are counted, stops are not", func(l *ledger) []any {
			l.give(boss, []int{0}, lasts(3))
			askStop(l, boss, 0)
			l.ask(&debt{answer: opDone, settled: make(chan struct{})})
			re := l.ask(&debt{answer: opReply, settled: make(chan struct{})})
			before := l.unanswered()
			l.settle(re)
			l.settle(re)
			return []any{before, l.unanswered()}
		}, "2 1"},
	} {
		if got := strings.TrimSpace(fmt.Sprintln(tt.does(newLedger())...)); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}

func askStop(l *ledger, r role, indices ...int) uint64 {
	d := &debt{answer: opStopped, settled: make(chan struct{})}
	for _, i := range indices {
		d.grants = append(d.grants, grant{r, i})
	}
	return l.ask(d)
}
