package routine

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/middleware"
)

// firstID is above the IDs that a node gives to messages by itself.
const firstID = 1 << 32

// A ledger records each call, and what became of its message.
type ledger struct {
	mu      sync.Mutex // guards records, and their fields that say so
	records []*record
}

// A record is one call. Its goroutine sets the fields, and the checks read them when it has ended.
type record struct {
	id           uint64
	row          string
	caller       *caller
	from         *process // usually that of caller
	to           int      // the replica to which the call is addressed, or -1
	began, ended time.Time
	err          error
	storedKey    string // under which the call has stored its data, if it has

	// ledger.mu guards these.
	handled       int
	firstHandled  time.Time
	undeliverable error
}

func (r *record) data() []byte { return strconv.AppendUint(nil, r.id, 10) }

func (r *record) addressTo(replica int) fabric.PID {
	r.to = replica
	return replicaPID(replica)
}

func (l *ledger) begin(row string, c *caller) *record {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &record{id: firstID + uint64(len(l.records)), row: row, caller: c, from: c.process, to: -1, began: time.Now()}
	l.records = append(l.records, r)
	return r
}

func (l *ledger) noteHandled(data []byte) {
	id, _ := strconv.ParseUint(string(data), 10, 64)

	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.records[id-firstID]
	r.handled++
	if r.handled == 1 {
		r.firstHandled = time.Now()
	}
}

func (l *ledger) reportUndeliverable(u fabric.Undeliverable) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if u.ID >= firstID {
		l.records[u.ID-firstID].undeliverable = u
	}
}

var errVanished = errors.New("accepted, and neither handled nor reported")

// failure returns why the call did not do its job, or nil.
func (r *record) failure(d delivery) error {
	switch {
	case r.err != nil:
		return r.err
	case d == noMessage || r.handled > 0:
		return nil
	case r.undeliverable != nil:
		return r.undeliverable
	}
	return errVanished
}

// brokenPromise returns what the call has done that no cell allows, or "".
func (s *system) brokenPromise(r *record, d delivery) string {
	hostWasLost := !s.timeline.hostLostAt.IsZero()
	mayRepeat := d == atLeastOnce || d == stored && hostWasLost
	switch {
	case r.handled > 1 && !mayRepeat:
		return fmt.Sprintf("was handled %d times", r.handled)
	case r.handled > 0 && d != atLeastOnce && middleware.NotArrived(r.err):
		return fmt.Sprintf("was handled, although its error says that it did not arrive: %v", r.err)
	case r.failure(d) == errVanished && d != atMostOnce:
		return "was " + errVanished.Error()
	}
	return ""
}

// allows reports whether a cell allows the call r to fail with err.
func (s *system) allows(cell mayFail, r *record, err error) bool {
	whileServerEnds := slices.ContainsFunc(s.timeline.serverEnds, func(p period) bool { return p.contains(r.began) })
	afterElection := func(d time.Duration) bool {
		lostAt := s.timeline.hostLostAt
		return period{from: lostAt.Add(-inFlightTime), to: lostAt.Add(s.timeline.electionTime + d)}.contains(r.began)
	}

	switch cell {
	case refused:
		return whileServerEnds && errors.Is(err, fabric.ErrDisconnected)
	case inFlight:
		return whileServerEnds
	case toStopped:
		return s.timeline.replicaDown[r.to].contains(r.began)
	case untilElected:
		return afterElection(time.Second)
	case untilReplaced:
		return afterElection(failoverTimeout)
	case untilRouteEnds:
		return afterElection(time.Hour)
	}
	return false
}

// A tally sums up the calls of one row.
type tally struct {
	calls, failed int
	longest       time.Duration // until a successful call had returned and was handled
	violations    []string
}

func (s *system) tallyRow(row callRow, cell mayFail) (sum tally) {
	s.ledger.mu.Lock()
	defer s.ledger.mu.Unlock()
	for _, r := range s.ledger.records {
		if r.row != row.name || r.from.lost.Load() {
			continue
		}

		sum.calls++
		violation := s.brokenPromise(r, row.call.delivery)
		if err := r.failure(row.call.delivery); err == nil {
			sum.longest = max(sum.longest, r.ended.Sub(r.began), r.firstHandled.Sub(r.began))
		} else {
			sum.failed++
			if violation == "" && !s.allows(cell, r, err) {
				violation = fmt.Sprintf("failed after %v: %v", r.ended.Sub(r.began), err)
			}
		}

		if violation != "" {
			call := fmt.Sprintf("the call of %s at %s ", r.from.node.PID(), r.began.Format("04:05.000"))
			sum.violations = append(sum.violations, call+violation)
		}
	}
	return sum
}

// maxFailuresBeside returns how many calls may fail beside a control with that many failures. A
// request to one replica has no other to go to, and small counts differ by chance.
func maxFailuresBeside(control int) int { return 3*control + 15 }

// checkCalls compares the calls with the column's cells.
func (s *system) checkCalls(column column) {
	var report strings.Builder
	table := tabwriter.NewWriter(&report, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nrow\tmay fail\tcalls\tfailed\tlongest")

	failed := map[string]int{}
	for _, row := range callRows {
		cell := column.mayFail(row)
		sum := s.tallyRow(row, cell)
		failed[row.name] = sum.failed
		fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%v\n", row.name, cell, sum.calls, sum.failed, sum.longest.Round(time.Millisecond))

		if sum.failed == sum.calls {
			s.t.Errorf("%s: none of %d calls succeeded", row.name, sum.calls)
		}
		if n := len(sum.violations); n > 0 {
			s.t.Errorf("%s: %d calls broke the cell %q, such as:\n%s", row.name, n, cell, strings.Join(sum.violations[:min(n, 3)], "\n"))
		}
		if limit := maxFailuresBeside(failed[row.call.control]); cell == inFlight && sum.failed > limit {
			s.t.Errorf("%s: %d calls failed, want at most %d beside %d of %s", row.name, sum.failed, limit, failed[row.call.control], row.call.control)
		}
	}

	table.Flush()
	s.t.Log(report.String())
}
