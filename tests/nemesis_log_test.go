//go:build unix

package tests

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A nemesisLog collects the records of all members of a run, and checks them.
type nemesisLog struct {
	mu      sync.Mutex // guards the fields below
	records []nemesisRecord
	writers []string // the process that wrote each
	view    map[string]nemesisRecord
	stats   map[string]nemesisRecord
	acked   int
	links   map[reliableLink]*linkProgress
	late    int // found by check: messages that came after later ones, from a frozen server
}

func newNemesisLog() *nemesisLog {
	return &nemesisLog{view: map[string]nemesisRecord{}, stats: map[string]nemesisRecord{}, links: map[reliableLink]*linkProgress{}}
}

func (l *nemesisLog) add(process string, r nemesisRecord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch r.Kind {
	case "view":
		l.view[process] = r
		return
	case "stats":
		l.stats[process] = r
		return
	case "sent":
		if r.OK {
			l.acked++
		}
	case "linked":
		on := l.link(reliableLink{r.Run, r.PID})
		on.by, on.sent = process, r.N
	case "lost":
		l.link(reliableLink{r.Run, r.PID}).lost[r.N] = true
	case "got":
		if strings.HasSuffix(r.Run, reliableSuffix) {
			l.link(reliableLink{r.Run, fabric.PID(memberOf(process))}).got[process] = r.N
		}
	}
	l.records = append(l.records, r)
	l.writers = append(l.writers, process)
}

// A reliableLink is what one process sends to one member in mode Reliable.
type reliableLink struct {
	run string
	to  fabric.PID
}

// linkProgress is how far a link has come.
type linkProgress struct {
	by   string            // the process that sends
	sent uint64            // all up to this were accepted for sending
	lost map[uint64]bool   // of these, what the sender was told may not have arrived
	got  map[string]uint64 // the last that each process received
}

// link returns the progress of a link. The caller holds l.mu.
func (l *nemesisLog) link(k reliableLink) *linkProgress {
	if l.links[k] == nil {
		l.links[k] = &linkProgress{lost: map[uint64]bool{}, got: map[string]uint64{}}
	}
	return l.links[k]
}

// lastReliableSent returns, for each link between these processes, the last message that was sent and not
// reported lost.
func (l *nemesisLog) lastReliableSent(processes []string) map[reliableLink]uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := map[reliableLink]uint64{}
	for k, on := range l.links {
		if !slices.Contains(processes, on.by) {
			continue
		}
		n := on.sent
		for n > 0 && on.lost[n] {
			n--
		}
		last[k] = n
	}
	return last
}

// missing names the messages in last that none of these processes has received, and that were not reported
// lost.
func (l *nemesisLog) missing(last map[reliableLink]uint64, processes []string) (missing []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for k, n := range last {
		on := l.links[k]
		i := slices.IndexFunc(processes, func(p string) bool { return memberOf(p) == string(k.to) })
		if on.got[processes[i]] < n && !on.lost[n] {
			missing = append(missing, fmt.Sprintf("%s has got %d of %d from %s", processes[i], on.got[processes[i]], n, on.by))
		}
	}
	return missing
}

func (l *nemesisLog) answered() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.acked
}

// resourcesOf returns what a process last said that it uses.
func (l *nemesisLog) resourcesOf(process string) (nemesisRecord, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r, ok := l.stats[process]
	return r, ok
}

// checkEqualViews returns an error unless these processes have one view, with a member for each.
func (l *nemesisLog) checkEqualViews(processes []string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	first := l.view[processes[0]]
	for _, p := range processes {
		if v := l.view[p]; len(v.Views) != len(processes) || !maps.Equal(v.Views, first.Views) {
			return fmt.Errorf("%s sees %v, %s sees %v", processes[0], first.Views, p, v.Views)
		}
	}
	return nil
}

// A senderReceiver identifies the messages from one process to another.
type senderReceiver struct{ run, receiver string }

// A faultWindow is the period in which a fault was active or still had effects.
type faultWindow struct {
	kind       string
	begin, end int64
}

// check returns the violations in the history of elections, indices and messages.
func (l *nemesisLog) check(windows []faultWindow) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	buckets := 1
	for _, w := range windows {
		if w.kind == "bucket-deleted" || w.kind == "restore" || w.kind == "power-cut" && *unsynced {
			buckets++
		}
	}
	var messages error
	l.late, messages = checkMessages(l.records, l.writers, windows)
	return errors.Join(checkTerms(l.records, buckets), checkHoldings(l.records, l.writers), checkLocks(l.records, windows), messages,
		checkStandard(l.records, l.writers, windows))
}

// faultAt names the faults that were active at a time.
func faultAt(windows []faultWindow, at int64) string {
	var kinds []string
	for _, w := range windows {
		if w.begin <= at && at <= w.end {
			kinds = append(kinds, w.kind)
		}
	}
	return strings.Join(kinds, ", ")
}

// checkTerms checks that no process considers a term valid after a later term has begun, that no token is
// used twice, and that later terms have higher tokens. Term numbers start at 1 again in each of the buckets
// that the run has had.
func checkTerms(records []nemesisRecord, buckets int) error {
	var terms []nemesisRecord
	for _, r := range records {
		if r.Kind == "term" {
			terms = append(terms, r)
		}
	}
	slices.SortFunc(terms, func(a, b nemesisRecord) int { return cmp.Compare(a.Token, b.Token) })
	var wrong []error
	for i, t := range terms {
		if i > 0 && t.Token == terms[i-1].Token {
			wrong = append(wrong, fmt.Errorf("token %d is of %s and of %s", t.Token, terms[i-1].PID, t.PID))
		}
		if i == 0 || t.Term > terms[i-1].Term {
			continue
		}
		if buckets--; buckets < 1 {
			wrong = append(wrong, fmt.Errorf("token %d is of term %d, lower token %d of term %d", t.Token, t.Term, terms[i-1].Token, terms[i-1].Term))
		}
	}
	var grants []tokenGrant
	for _, t := range terms {
		grants = append(grants, tokenGrant{t.Token, t.At})
	}
	superseded := supersession(grants)
	for _, r := range records {
		if since := superseded(r.Token); r.Kind == "believes" && r.At > since {
			wrong = append(wrong, fmt.Errorf("%s believes in token %d, %v after a higher one was believed in", r.PID, r.Token, time.Duration(r.At-since)))
		}
	}
	return errors.Join(wrong...)
}

// A tokenGrant is a fencing token, and a time at which its holder had it.
type tokenGrant struct {
	token uint64
	at    int64
}

// supersession returns a function that gives the earliest time at which a higher token than its argument
// was held. It sorts grants.
func supersession(grants []tokenGrant) func(token uint64) int64 {
	slices.SortFunc(grants, func(a, b tokenGrant) int { return cmp.Compare(a.token, b.token) })
	since := make([]int64, len(grants)+1)
	since[len(grants)] = 1<<63 - 1
	for i, v := range slices.Backward(grants) {
		since[i] = min(since[i+1], v.at)
	}
	return func(token uint64) int64 {
		i, _ := slices.BinarySearchFunc(grants, token+1, func(g tokenGrant, token uint64) int { return cmp.Compare(g.token, token) })
		return since[i]
	}
}

// checkHoldings checks that no process holds an index after another has held it under a higher token, and
// that no two processes have the same token.
func checkHoldings(records []nemesisRecord, by []string) error {
	type holding struct{ index, token uint64 }
	owner := map[holding]string{}
	grants := map[uint64][]tokenGrant{} // by index, the first moment of each token
	first := map[holding]int64{}
	var wrong []error
	for i, r := range records {
		if r.Kind != "holds" {
			continue
		}
		h := holding{r.N, r.Token}
		if owner[h] == "" {
			owner[h], first[h] = by[i], r.Done
		} else if owner[h] != by[i] {
			wrong = append(wrong, fmt.Errorf("index %d under token %d is of %s and of %s", r.N, r.Token, owner[h], by[i]))
		}
		first[h] = min(first[h], r.Done)
	}
	for h, at := range first {
		grants[h.index] = append(grants[h.index], tokenGrant{h.token, at})
	}
	superseded := map[uint64]func(uint64) int64{}
	for index, list := range grants {
		superseded[index] = supersession(list)
	}
	for i, r := range records {
		if r.Kind != "holds" {
			continue
		}
		if since := superseded[r.N](r.Token); r.At > since {
			wrong = append(wrong, fmt.Errorf("%s holds index %d under token %d, %v after it was held under a higher one", by[i], r.N, r.Token, time.Duration(r.At-since)))
		}
	}
	return errors.Join(wrong...)
}

// holdings returns how often an index got a holder, and the indices that were held by
// one of these processes since a moment.
func (l *nemesisLog) holdings(processes []string, since int64) (handed int, held map[uint64]bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	tokens := map[[2]uint64]bool{}
	held = map[uint64]bool{}
	for i, r := range l.records {
		if r.Kind != "holds" {
			continue
		}
		tokens[[2]uint64{r.N, r.Token}] = true
		if r.At >= since && slices.Contains(processes, l.writers[i]) {
			held[r.N] = true
		}
	}
	return len(tokens), held
}

// checkMessages checks that each process gets the messages of each other process at most once and in order,
// and that every answered message was received. Messages that nobody acknowledges keep only the order of
// one path. If a frozen server continues, it delivers its old messages after those that their senders have
// sent over another server since. These count as late, and only during that fault. Answered messages, and
// those of mode Reliable, are never late. A missing message of mode Reliable must have been reported.
func checkMessages(records []nemesisRecord, by []string, windows []faultWindow) (late int, err error) {
	var wrong []error
	answered := map[senderReceiver]map[uint64]bool{}   // from runs to members
	unanswered := map[senderReceiver]map[uint64]bool{} // the same
	lost := map[senderReceiver]map[uint64]bool{}       // the same
	newest := map[string]int64{}                       // when each run was last heard of
	note := func(m map[senderReceiver]map[uint64]bool, d senderReceiver, n uint64) {
		if m[d] == nil {
			m[d] = map[uint64]bool{}
		}
		m[d][n] = true
	}
	for i, r := range records {
		switch {
		case r.Kind == "sent" && r.OK:
			note(answered, senderReceiver{r.Run + "/" + memberOf(by[i]), string(r.PID)}, r.N)
		case r.Kind == "sent":
			note(unanswered, senderReceiver{r.Run + "/" + memberOf(by[i]), string(r.PID)}, r.N)
		case r.Kind == "lost":
			note(lost, senderReceiver{r.Run + "/" + memberOf(by[i]), string(r.PID)}, r.N)
		case r.Kind == "got":
			newest[r.Run] = max(newest[r.Run], r.At)
		}
	}
	last := map[senderReceiver]uint64{}
	got := map[senderReceiver]map[uint64]bool{} // by processes
	has := map[senderReceiver]map[uint64]bool{} // by members
	for i, r := range records {
		if r.Kind != "got" || strings.HasSuffix(r.Run, standardSuffix) {
			continue
		}
		d := senderReceiver{r.Run + "/" + string(r.PID), by[i]}
		member := senderReceiver{d.run, memberOf(by[i])}
		reliable := strings.HasSuffix(r.Run, reliableSuffix)
		during := faultAt(windows, r.At)
		frozen := strings.Contains(during, "pause-server") || strings.Contains(during, "stall-")
		switch {
		case got[d][r.N]:
			wrong = append(wrong, fmt.Errorf("%s got %d of %s twice, during: %s", d.receiver, r.N, d.run, during))
		case r.N < last[d] && unanswered[member][r.N]:
			// The request has waited for a Standard message, which later Fast messages do not.
		case r.N < last[d] && frozen && !reliable && !answered[member][r.N]:
			late++
		case r.N < last[d]:
			wrong = append(wrong, fmt.Errorf("%s got %d of %s after %d, during: %s", d.receiver, r.N, d.run, last[d], during))
		}
		if reliable && last[d] > 0 && r.At < newest[r.Run]-reportedWithin.Nanoseconds() {
			for n := last[d] + 1; n < r.N; n++ {
				if !lost[member][n] {
					wrong = append(wrong, fmt.Errorf("%s did not get %d of %s, got %d, and nobody was told, during: %s", d.receiver, n, d.run, r.N, during))
				}
			}
		}
		note(got, d, r.N)
		note(has, member, r.N)
		last[d] = max(last[d], r.N)
	}
	for d, ns := range answered {
		for n := range ns {
			if !has[d][n] {
				wrong = append(wrong, fmt.Errorf("%s was answered message %d to %s, who did not get it", d.run, n, d.receiver))
			}
		}
	}
	return late, errors.Join(wrong...)
}

// reportedWithin is how long a sender may take to report a lost message of mode Reliable. A sender that is
// killed sooner need not have reported it.
const reportedWithin = time.Second

// memberOf returns the PID of a process name.
func memberOf(process string) string {
	member, _, _ := strings.Cut(process, "#")
	return member
}

// lastLeader returns the member that most recently had a valid term.
func (l *nemesisLog) lastLeader() fabric.PID {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range slices.Backward(l.records) {
		if r.Kind == "believes" {
			return r.PID
		}
	}
	return ""
}

// beganTerm reports whether one of these processes has begun a term since a moment.
func (l *nemesisLog) beganTerm(processes []string, since int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, r := range l.records {
		if r.Kind == "term" && r.At >= since && slices.Contains(processes, l.writers[i]) {
			return true
		}
	}
	return false
}

// count counts the records of a kind whose Run has a suffix.
func (l *nemesisLog) count(kind, run string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.records {
		if r.Kind == kind && strings.HasSuffix(r.Run, run) {
			n++
		}
	}
	return n
}

// unexpectedEvents returns the records of corrupt messages and of nodes that have ended by themselves.
func (l *nemesisLog) unexpectedEvents() (found []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, r := range l.records {
		if r.Kind == "event" && len(r.Text) > 8 && (r.Text[:7] == "garbage" || r.Text[:8] == "the node") {
			found = append(found, l.writers[i]+": "+r.Text)
		}
	}
	return found
}
