package pipe

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// fixedValidity is a lease that ends after this time.
type fixedValidity time.Duration

func (l fixedValidity) TimeLeft() time.Duration { return time.Duration(l) }

// Each case is a story: what happens to the ledger, and what it says then.
func TestGrantTable(t *testing.T) {
	boss, crawl := role{roleElection, "boss"}, role{roleGroup, "crawl"}
	for _, tt := range []struct {
		name string
		does func(*grantTable) []any
		want string
	}{
		{"a stop is open until it is answered, and what it is about is held until then", func(table *grantTable) []any {
			table.addGrants(boss, []int{0}, fixedValidity(3))
			re := askStop(table, boss, 0)
			_, before := table.timeLeft(boss)
			_, wrong := table.findPending(opReply, re)
			_, err := table.findPending(opStopped, re)
			table.resolve(re)
			_, after := table.timeLeft(boss)
			_, again := table.findPending(opStopped, re)
			return []any{re, before, wrong != nil, err, after, again != nil}
		}, "1 true true <nil> false true"},
		{"a stop for some indices leaves the others", func(table *grantTable) []any {
			table.addGrants(crawl, []int{2, 3, 4}, fixedValidity(3))
			table.resolve(askStop(table, crawl, 2, 4))
			return []any{len(table.held), table.held[grant{crawl, 3}] != nil}
		}, "1 true"},
		{"nobody is asked to stop what he does not have", func(table *grantTable) []any {
			table.addGrants(crawl, []int{2}, fixedValidity(3))
			return []any{askStop(table, crawl, 3), askStop(table, boss, 0), askStop(table, crawl, 2, 3)}
		}, "0 0 1"},
		{"who has resigned has answered what was open, and only that", func(table *grantTable) []any {
			table.addGrants(boss, []int{0}, fixedValidity(3))
			table.addGrants(crawl, []int{0}, fixedValidity(3))
			askStop(table, boss, 0)
			other := askStop(table, crawl, 0)
			table.releaseRole(boss)
			_, err := table.findPending(opStopped, other)
			return []any{len(table.pending), len(table.held), err}
		}, "1 1 <nil>"},
		{"the end of the program answers everything, and nothing is asked after it", func(table *grantTable) []any {
			table.addGrants(boss, []int{0}, fixedValidity(3))
			askStop(table, boss, 0)
			table.addPending(&pendingEvent{answerOp: opReply, resolved: make(chan struct{})})
			table.close()
			table.addGrants(boss, []int{0}, fixedValidity(3))
			late := table.addPending(&pendingEvent{answerOp: opReply, resolved: make(chan struct{})})
			return []any{len(table.pending), len(table.held), late, table.countUnanswered()}
		}, "0 0 0 0"},
		{"the shortest lease counts", func(table *grantTable) []any {
			table.addGrants(crawl, []int{0}, fixedValidity(5))
			table.addGrants(crawl, []int{1}, fixedValidity(0))
			table.addGrants(boss, []int{0}, fixedValidity(7))
			ofCrawl, _ := table.timeLeft(crawl)
			ofBoss, _ := table.timeLeft(boss)
			ofAll, _ := table.timeLeft(role{})
			ofNone, has := table.timeLeft(role{roleElection, "other"})
			return []any{int(ofCrawl), int(ofBoss), int(ofAll), int(ofNone), has}
		}, "0 7 0 0 false"},
		{"a lease counts until its last grant is released, or has got another lease", func(table *grantTable) []any {
			table.addGrants(crawl, []int{0, 1}, fixedValidity(3))
			table.addGrants(crawl, []int{0}, fixedValidity(9))
			withOld, _ := table.timeLeft(role{})
			table.resolve(askStop(table, crawl, 1, 2))
			withNew, _ := table.timeLeft(role{})
			table.releaseRole(crawl)
			return []any{int(withOld), int(withNew), len(table.leases.byRole)}
		}, "3 9 0"},
		{"an id is free again when its line has a result", func(table *grantTable) []any {
			first, second, other := table.reserveID("7"), table.reserveID("7"), table.reserveID(`"7"`)
			table.releaseID("7")
			return []any{first, second != nil, other, table.reserveID("7"), table.reserveID(""), table.reserveID("")}
		}, "<nil> true <nil> <nil> <nil> <nil>"},
		{"messages are counted, stops are not", func(table *grantTable) []any {
			table.addGrants(boss, []int{0}, fixedValidity(3))
			askStop(table, boss, 0)
			table.addPending(&pendingEvent{answerOp: opDone, resolved: make(chan struct{})})
			re := table.addPending(&pendingEvent{answerOp: opReply, resolved: make(chan struct{})})
			before := table.countUnanswered()
			table.resolve(re)
			table.resolve(re)
			return []any{before, table.countUnanswered()}
		}, "2 1"},
	} {
		if got := strings.TrimSpace(fmt.Sprintln(tt.does(newGrantTable())...)); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}

func askStop(table *grantTable, r role, indices ...int) uint64 {
	pending := &pendingEvent{answerOp: opStopped, resolved: make(chan struct{})}
	for _, i := range indices {
		pending.grants = append(pending.grants, grant{r, i})
	}
	return table.addPending(pending)
}
