package lease_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A simChecker sees every record that the stream stores, in order. So it knows when each renewal was
// applied, which no process can know, and it checks what the processes assume against that. The server's
// lock guards it.
type simChecker struct {
	buckets     int
	renewals    map[string]renewal   // of each session, its last one
	applied     map[uint64]renewal   // by incarnation
	terms       map[uint64]uint64    // incarnation, by token
	kept        map[string]uint64    // highest token of what is kept, by key
	absentUntil map[string]time.Time // when a session was last absent, by key
	pidRevs     map[string]uint64    // by PID: the newest revision of its claim, even if that has expired
	ended       map[string]bool      // lives of processes that are over for certain, by the host that they state
	endedByExit int                  // incarnations that were ended by that
	calm        bool                 // every live process can renew, except during an election
	wrong       []string
}

// A renewal was applied at a time, and is good for a lease.
type renewal struct {
	inc   uint64
	at    time.Time
	lease time.Duration
}

func newSimChecker() *simChecker {
	return &simChecker{
		renewals: map[string]renewal{}, applied: map[uint64]renewal{}, terms: map[uint64]uint64{},
		kept: map[string]uint64{}, absentUntil: map[string]time.Time{}, ended: map[string]bool{},
		pidRevs: map[string]uint64{},
	}
}

// newBucket begins a bucket that does not hold what the one before did.
func (t *simChecker) newBucket() {
	t.buckets++
	clear(t.renewals)
	clear(t.kept)
	clear(t.pidRevs)
}

// mayExpire reports whether key may expire now. Only a session that was absent a moment ago may
// not. A challenger's guard cannot tell one absence from the next, so the protocol assumes that
// there are not two within its wait and the delay of its write.
func (t *simChecker) mayExpire(key string) bool {
	return time.Since(t.absentUntil[key]) > simGuestLease+2*simLongest
}

func (t *simChecker) wrongf(format string, v ...any) {
	t.wrong = append(t.wrong, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, v...))
}

// commit is called before the stream takes a record at seq.
func (t *simChecker) commit(b *simBucket, key string, seq uint64, value []byte) {
	entry := kv.Entry{Key: key, Rev: seq, Value: value}
	switch {
	case strings.HasPrefix(key, "s."):
		t.session(b, entry)
	case strings.HasPrefix(key, "c.p."):
		t.pid(b, entry)
	case strings.HasPrefix(key, "c."):
		t.claim(b, entry)
	case strings.HasPrefix(key, "e."):
		var r lease.EntryRecord
		if err := json.Unmarshal(value, &r); err != nil || r.Token < t.kept[key] {
			t.wrongf("%s is stored with token %d after %d: %v", key, r.Token, t.kept[key], err)
		}
		t.kept[key] = max(t.kept[key], r.Token)
	}
}

// session checks that only the incarnation which holds the PID renews its session.
func (t *simChecker) session(b *simBucket, e kv.Entry) {
	r, err := lease.ParseSession(e)
	if err != nil {
		t.wrongf("%s: %v", e.Key, err)
		return
	}
	if has := b.read(bucketkey.PIDClaim(r.PID)).seq; has != r.Inc {
		t.wrongf("%s is renewed by incarnation %d, and %d has the PID", e.Key, r.Inc, has)
	}
	if b.read(e.Key).seq == 0 {
		t.absentUntil[e.Key] = time.Now()
	}
	n := renewal{r.Inc, time.Now(), r.Lease()}
	t.renewals[r.PID], t.applied[r.Inc] = n, n
}

// pid checks that no PID is taken from its holder, and that no incarnation is ended within a lease of its
// last renewal.
func (t *simChecker) pid(b *simBucket, e kv.Entry) {
	r, err := lease.ParsePID(e)
	if err != nil {
		t.wrongf("%s: %v", e.Key, err)
		return
	}
	t.pidRevs[r.PID] = e.Rev
	old := b.read(e.Key)
	before, err := lease.ParsePID(kv.Entry{Key: e.Key, Rev: old.seq, Value: old.value})
	if err != nil || !before.Held() || before.Proc == r.Proc {
		return // nobody had it, or its own process writes
	}
	if r.Held() || r.Left() {
		t.wrongf("%s is written by %s while incarnation %d has it", e.Key, r.Proc, old.seq)
	}
	if t.ended[before.Host] {
		t.endedByExit++
		return // nobody believes in it any more
	}
	if t.calm {
		t.wrongf("%s: incarnation %d is ended after an election, before it had time to renew", e.Key, old.seq)
	}
	if n := t.renewals[r.PID]; n.inc == old.seq && time.Since(n.at) < n.lease {
		t.wrongf("%s: incarnation %d is ended %v after it was renewed, with a lease of %v", e.Key, n.inc, time.Since(n.at), n.lease)
	}
}

// claim checks that a claim is taken only from an incarnation that has ended, is released only by its
// holder, and counts its terms. The claim of a roster may also be taken from a holder that the record
// names.
func (t *simChecker) claim(b *simBucket, e kv.Entry) {
	r, err := lease.ParseClaim(e)
	if err != nil {
		t.wrongf("%s: %v", e.Key, err)
		return
	}
	old := b.read(e.Key)
	before, err := lease.ParseClaim(kv.Entry{Key: e.Key, Rev: old.seq, Value: old.value})
	held := err == nil && before.Held()
	same := held && before.PID == r.PID && before.Inc == r.Inc
	switch {
	case r.Held() && r.Token != 0: // the holder rewrites its claim
		if !same || before.Term != r.Term {
			t.wrongf("%s of term %d is rewritten over %+v", e.Key, r.Term, before)
		}
	case r.Held():
		if r.Term != before.Term+1 {
			t.wrongf("%s: term %d after %d", e.Key, r.Term, before.Term)
		}
		deposed := held && e.Key == bucketkey.RosterClaim(simRoster) && r.Deposed == before.PID && r.DeposedInc == before.Inc
		if r.Deposed != "" && !deposed {
			t.wrongf("%s says that %s was deposed, over %+v", e.Key, r.Deposed, before)
		}
		over := max(b.read(bucketkey.PIDClaim(before.PID)).seq, t.pidRevs[before.PID]) > before.Inc
		if held && !same && !deposed && !over {
			t.wrongf("%s is taken by %s from %s, whose incarnation %d is not over", e.Key, r.PID, before.PID, before.Inc)
		}
		t.terms[e.Rev] = r.Inc
	case !same || before.Term != r.Term:
		t.wrongf("%s: %s gives back term %d over %+v", e.Key, r.PID, r.Term, before)
	}
}

// checkTermValid is called when a process considers a term valid. The last renewal that the store applied
// must justify that.
func (t *simChecker) checkTermValid(token uint64) {
	n := t.applied[t.terms[token]]
	if age := time.Since(n.at); age > n.lease {
		t.wrongf("the term with token %d is believed in %v after the last renewal was applied, with a lease of %v", token, age, n.lease)
	}
}
