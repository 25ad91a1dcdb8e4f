package lease_test

import (
	"flag"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Deliberately broken variants of the protocol, which the tests must catch:
//
//	go test ./internal/coordination/lease -run Mutants -mutate -v -timeout 60m
//	go test ./internal/coordination/lease -run Mutants/no_death_guard -mutate -v
//
// Each is run against the quickest tests that must notice it; where they draw lots,
// against others after that.
var mutate = flag.Bool("mutate", false, "run the broken variants of TestMutants")

func suite(pkg, run string) natstest.Suite { return natstest.Suite{Pkg: "./" + pkg, Run: run} }

var (
	sims    = suite("internal/coordination/lease", "TestSimulation")
	leases  = suite("internal/coordination/lease", "Test([^S]|S[^i])")
	churn   = suite("election", "TestChurn")
	elects  = suite("election", "Test")
	buckets = suite("internal/kv", "Test")
	pages   = suite("internal/kv", "Pages|Sweep")
	rosters = suite("internal/coordination/roster", "Test")
	members = suite("fabric", "Test")

	deadlines = suite("internal/coordination/lease", "TestDeadlineCountsFromTheSending")
)

func mutant(name, file, old, changed string, suites ...natstest.Suite) natstest.Mutant {
	return natstest.Mutant{Name: name, File: file, Old: old, New: changed, Suites: suites}
}

var mutants = []natstest.Mutant{
	mutant("a process number alone is a proof", "internal/coordination/lease/proc_linux.go",
		"len(other) != 5 || mine[0] != other[0] || mine[1] != other[1] || mine[2] != other[2] {", "len(other) != 5 {", suite("internal/coordination/lease", "TestHasEnded")),
	mutant("who has the PID needs no proof of its end", "internal/coordination/lease/take_pid.go",
		"absent && s.cfg.Ended(r)", "absent", suite("internal/coordination/lease", "TestTakePIDOfExitedProcess")),
	mutant("deadline from ack", "internal/coordination/lease/renew.go",
		"r.hold.renew(a.sent)", "r.hold.renew(r.s.cfg.Clock.Now())", deadlines),
	mutant("deadline of a resumed lease from ack", "internal/coordination/lease/renew.go",
		"s.cfg.Clock, acked.sent)", "s.cfg.Clock, s.cfg.Clock.Now())", deadlines),
	mutant("the sending is timed after the write", "internal/coordination/lease/renew.go",
		"	err := s.putSession(ctx, record, id)\n", "	err := s.putSession(ctx, record, id)\n	a.sent = s.cfg.Clock.Now()\n", deadlines),
	mutant("a duplicate extends the lease", "internal/coordination/lease/renew.go",
		"_, err := s.b.Put(ctx,", "err := s.b.PutOnce(ctx,", suite("internal/coordination/lease", "TestDuplicateExtendsNoLease")),
	mutant("a duplicate is believed without a read", "internal/kv/write_id.go",
		"e.Rev != duplicate.rev || !bytes", "e.Rev == duplicate.rev && !bytes", suite("internal/kv", "TestCopiedID")),
	mutant("no deadline", "internal/coordination/lease/timing.go",
		"return lease - safetyMargin(lease)", "return 2 * lease", sims, churn),
	mutant("a grant outlives its deadline", "internal/coordination/lease/hold.go",
		"	return !h.ended.Load() && h.timeLeft(grace) > 0\n", "	return h.cause == nil || isLapse(h.cause)\n", sims, leases, churn),
	mutant("no renewal guard", "internal/kv/bucket.go",
		`	msg.Header["Nats-Expected-Last-Subject-Sequence"] =`, `	if !strings.HasPrefix(w.Key, "s.") {
		msg.Header["Nats-Expected-Last-Subject-Sequence"] = []string{strconv.FormatUint(w.GuardRev, 10)}
	} else {
		w.GuardKey = ""
	}
	_ =`, sims, leases, churn),
	mutant("no death guard", "internal/kv/bucket.go",
		`	msg.Header["Nats-Expected-Last-Subject-Sequence"] =`, `	if !strings.HasPrefix(w.GuardKey, "s.") {
		msg.Header["Nats-Expected-Last-Subject-Sequence"] = []string{strconv.FormatUint(w.GuardRev, 10)}
	} else {
		w.GuardKey = ""
	}
	_ =`, sims, leases, churn),
	mutant("no guard of a claim", "internal/kv/bucket.go",
		`	msg.Header["Nats-Expected-Last-Subject-Sequence"] =`, `	if !strings.HasPrefix(w.Key, "c.e.") {
		msg.Header["Nats-Expected-Last-Subject-Sequence"] = []string{strconv.FormatUint(w.GuardRev, 10)}
	}
	_ =`, sims, churn),
	mutant("challenger's own lease", "internal/coordination/lease/challenger.go",
		"		lease = r.Lease()\n", "		lease = c.s.cfg.Lease\n", sims, churn),
	mutant("impatient challenger", "internal/coordination/lease/timing.go",
		"	return lease + time.Duration(float64(lease)*maxClockDrift) + expirySlack\n", "	return lease / 2\n", sims, churn),
	mutant("an unknown death counts", "internal/coordination/lease/challenger.go",
		"	case err == nil:\n		return true, 0\n", "	case err == nil, errors.Is(err, kv.ErrUnknown):\n		return true, 0\n", suite("internal/coordination/lease", "UnansweredMark")),
	mutant("a refused death counts", "internal/coordination/lease/challenger.go",
		"	case err == nil:\n		return true, 0\n", "	case err == nil, errors.Is(err, kv.ErrRefused):\n		return true, 0\n", suite("internal/coordination/lease", "LateRenewalDefeats")),
	mutant("the feed decides", "internal/kv/watch_cache.go",
		"	case c.verifyByRead, partial", "	case partial", suite("internal/coordination/lease", "Forged"), sims),
	mutant("no re-reading", "internal/kv/watch_cache.go",
		"Reread*6/5, Reread)", "1000*time.Hour, Reread)", buckets, suite("internal/coordination/lease", "WithoutNotification")),
	mutant("what changed is not read", "internal/kv/watch_resync.go",
		"c.readSince(ctx, rev, maxSingleReads)", "c.readSince(ctx, 1<<62, maxSingleReads)", buckets),
	mutant("a change between two readings is never found", "internal/kv/watch_resync.go",
		"	unread := l.keys\n", "	unread := l.keys\n	if single != nil && !first {\n		c.resyncRevs[0] = l.last\n	}\n", suite("internal/kv", "Singles")),
	mutant("only the first of several watches is told", "internal/kv/watch_cache.go",
		"	for _, w := range watches {\n", "	for _, w := range watches[:1] {\n", suite("internal/kv", "Singles")),
	mutant("a watch that comes later is not read for", "internal/kv/watch_cache.go",
		"	if l := c.feedSubs[key]; l != nil { // not", "	if l := c.feedSubs[key]; l != nil && false { // not", suite("internal/kv", "Singles")),
	mutant("who gives up ends the watch of the others", "internal/coordination/lease/shared_wait.go",
		"e.waiters == 0 {", "e.waiters >= 0 {", suite("internal/coordination/lease", "Share")),
	mutant("the silent are not read", "internal/kv/watch_resync.go",
		"k.Seen.Before(lately)", "lately.IsZero()", buckets),
	mutant("no FirstSeq", "internal/kv/settings.go",
		"max(uint64(now.UnixMicro()), highest+1)", "min(highest, 0)", buckets, sims, churn),
	mutant("a new bucket is open at once", "internal/kv/open.go",
		"wait: b.MaxLease()}", "wait: 0}", buckets, sims, churn),
	mutant("who opens states its own lease", "internal/kv/open.go",
		"	b.longestLease = max(b.longestLease, r.lease())\n	if r.Key", "	if r.Key", buckets),
	mutant("a member leaves a newcomer its short lease", "internal/kv/open.go",
		"if !c.newcomer && c.wait > 0 &&", "if false &&", buckets),
	mutant("the level falls with the bucket", "internal/kv/open.go",
		"(r.lease() < c.wait || r.level() < b.Level())", "r.lease() < c.wait", buckets),
	mutant("a raised limit closes the bucket", "internal/kv/open_record.go",
		"		return cmp.Or(r.Opened, e.Rev)\n", "		return e.Rev\n", buckets),
	mutant("what a later release said is lost", "internal/kv/open_record.go",
		`json:",embed"`, `json:"-"`, buckets),
	mutant("nobody asks who is there", "internal/kv/open.go",
		"	case made, rolled:\n", "	case c.newcomer:\n	case made, rolled:\n", suite("internal/kv", "Bucket"), elects),
	mutant("guard 0 counts in a new bucket", "internal/kv/settle.go",
		"	if rev != 0 {\n		return nil\n	}\n", "	if rev >= 0 {\n		return nil\n	}\n", buckets, sims, churn),
	mutant("a claim in doubt is forgotten", "internal/coordination/lease/claim.go",
		"			c.resolveInBackground(d) // frees sem when it is done\n", "			_ = d\n			<-c.sem\n", suite("internal/coordination/lease", "Unacknowledged"), leases, sims),
	mutant("a lost ack is a refusal", "internal/kv/settle.go",
		"			maybeApplied = true\n", "			return 0, ErrRefused\n", buckets, sims, churn),
	mutant("a lost term is kept", "internal/coordination/lease/grant.go",
		"			_ = g.Release(s.lifetime) //", "			_ = g.releaseErr //", suite("internal/coordination/lease", "Grace"), sims),
	mutant("release before the work ends", "election/election.go",
		"	returned := false\n", "	defer context.AfterFunc(ctx, func() { t.Resign(context.WithoutCancel(ctx)) })()\n	returned := false\n", suite("election", "Lead|Leave"), elects),
	mutant("the view's token does not count", "internal/coordination/roster/coordinator.go",
		"v.Token > token {", "v.Token > token && false {", rosters, members),
	mutant("an old session ends a young incarnation", "internal/coordination/lease/challenger.go",
		"	if e.Seen.Before(c.startedAt) {\n", "	if false {\n", suite("internal/coordination/lease", "Young"), sims),
	mutant("a grace used up stays so", "internal/coordination/lease/hold.go",
		"	delete(h.timers, grace) //", "	//", suite("internal/coordination/lease", "Grace"), churn),
	mutant("a challenge during an outage", "internal/coordination/lease/renew.go",
		"	if s.outageLength > outageThreshold(v.lease) {\n", "	if false {\n", suite("fabric", "Outage")),
	mutant("no wait after an election", "internal/coordination/lease/timing.go",
		"return min(requestTimeout(lease)+time.Second, expiryWait(lease))", "return 0", sims),
	mutant("the wait after an election replaces the lease", "internal/coordination/lease/challenger.go",
		"	if c.silence.since.IsZero() {\n		return false, renew", `	c.s.mu.Lock()
	if c.s.b.IsReplicated() && time.Since(c.s.outageEnd) < recoveryWait(c.silence.lease) {
		c.silence.since = c.s.recoveryDeadline(c.silence.lease).Add(-expiryWait(c.silence.lease))
	}
	c.s.mu.Unlock()
	if c.silence.since.IsZero() {
		return false, renew`, sims),
	mutant("a whole lease after an election", "internal/coordination/lease/renew.go",
		"if !s.b.IsReplicated() || s.reconnectedAt", "if true || s.reconnectedAt", suite("internal/coordination/lease", "WaitAfterAnOutage")),
	mutant("slow retries in an election", "internal/coordination/lease/renew.go",
		"if !s.b.IsReplicated() || !hold.Valid(0) {", "if true {", suite("internal/coordination/lease", "TermOutlastsAnElection")),
	mutant("an acknowledgement waits behind refusals", "internal/coordination/lease/renew.go",
		"case <-s.reconnected:\n\t\t\tcase <-ctx.Done():", "case <-s.lifetime.Done():", suite("internal/coordination/lease", "Overtakes")),
	mutant("no early renewals", "internal/coordination/lease/timing.go",
		"return min(early, usual)", "return max(early, usual)", suite("internal/coordination/lease", "TermOutlastsAnElection")),
	mutant("a new grace waits for the next renewal", "internal/coordination/lease/renewal_schedule.go",
		"	s.graceAdded.Set()\n", "", suite("internal/coordination/lease", "NewTermOutlasts")),
	mutant("a silent server is not checked", "internal/coordination/lease/renew.go",
		"			r.checkServer(ctx)\n", "", suite("internal/coordination/lease", "SilenceOfItsServer")),
	mutant("dropped requests are not resent", "internal/coordination/lease/renew.go",
		"		s.b.Resend(a.sent.at)\n", "", suite("internal/coordination/lease", "DroppedRequests")),
	mutant("a short stale window", "internal/kv/stale_read.go",
		"		return MaxStaleTime\n", "		return Reread\n", suite("internal/coordination/lease", "StaleWindow")),
	mutant("a lost record waits for the stale window", "internal/kv/stale_read.go",
		"return fromLeader &&", "return false && fromLeader &&", suite("internal/coordination/lease", "StaleWindow")),
	mutant("absence is vacancy", "internal/coordination/lease/challenger.go",
		"	lease := c.leaseWithoutSession()\n", "	lease := c.leaseWithoutSession() / 4\n", sims, churn),
	mutant("an expired session shortens the lease", "internal/coordination/lease/challenger.go",
		"max(c.s.b.MaxLease(), c.claimLease)", "c.s.b.MaxLease()", sims, leases),
	mutant("a forged lease counts", "internal/coordination/lease/challenger.go",
		"	c.See(e)\n	if wait", "	_ = e\n	if wait", suite("internal/coordination/lease", "Forged"), sims),
	mutant("a witness ends whoever has the PID now", "internal/coordination/lease/exit_watch.go",
		"inc, claim, last, claim)", "inc, claim, last, last)", suite("internal/coordination/lease", "ExitWatch")),
	mutant("a refused release is one", "internal/coordination/lease/leave.go",
		"readErr == nil && e.Rev > rev:", "readErr == nil || e.Rev > rev:", suite("internal/coordination/lease", "Deposed")),
	mutant("Leave ends a grace", "internal/coordination/lease/grant.go",
		"time.AfterFunc(p.Grace, g.endWork)", "time.AfterFunc(0, g.endWork)", suite("election", "LeaveWaits")),
	mutant("a reconnected process does not check the bucket", "internal/kv/rollback.go",
		"b.mustCheckClosed || b.checkedAtReconnect != connects", "b.mustCheckClosed", suite("internal/kv", "ClosedWhileDisconnected")),
	mutant("a read-back that finds nothing is an outcome", "internal/kv/settle.go",
		"readErr == nil && e.Rev > rev {", "readErr == nil {", suite("internal/coordination/lease", "Settle")),
	mutant("two actors on one claim", "internal/coordination/lease/claim.go",
		"sem: make(chan struct{}, 1)", "sem: make(chan struct{}, 2)", suite("election", "Queue")),
	mutant("a guard of another's key", "internal/kv/bucket.go",
		`subjectOf(w.GuardKey)`, `subjectOf(strings.Replace(w.GuardKey, "s.", "s.*.", 1))`, suite("internal/coordination/lease", "TestPIDOf|TestClaimPasses")),
	mutant("priority usurps", "internal/coordination/lease/candidate.go",
		"		free := !r.Held()\n", "		free := !r.Held() || p.Priority > r.Priority\n", sims, churn),
	mutant("busy is a loss", "internal/kv/errors.go",
		"		return target == ErrBusy\n", "		return target == ErrRefused\n", suite("internal/coordination/lease", "Settle")),
	mutant("the server forgets the living", "internal/coordination/lease/timing.go",
		"return max(time.Minute, 10*lease)", "return lease", suite("internal/coordination/lease", "TestTimingOrder")),
	mutant("a TTL is truncated", "internal/kv/bucket.go",
		"int64((w.TTL+time.Second-1)/time.Second)", "int64(w.TTL/time.Second)", buckets),
	mutant("a token is a random number", "internal/coordination/lease/claim.go",
		"	g := newGrant(c, hold, p, token, r)\n", "	g := newGrant(c, hold, p, uint64(r.Nonce[len(r.Nonce)-1])<<32+token%7, r)\n", sims, churn),
	mutant("leaves before its work has stopped", "internal/coordination/lease/leave.go",
		"	return s.work.wait(ctx)\n", "	return ctx.Err()\n", suite("election", "Leave"), elects),
	mutant("fenced after the record is sent", "internal/coordination/lease/leave.go",
		"	s.fail(ErrLeft) // before", "	if err == nil {\n		s.releasePID(ctx)\n	}\n	s.fail(ErrLeft) // before", suite("internal/coordination/lease", "LeaveEnds")),
	mutant("what is kept is not guarded", "internal/coordination/lease/fenced_writer.go",
		"GuardKey: g.c.key, GuardRev: g.writer.rev}", "GuardKey: \"c.p.\" + g.record.PID, GuardRev: g.record.Inc}", sims, elects),
	mutant("a resumed lease keeps a lost claim", "internal/coordination/lease/grant.go", `		case st.Hold != nil && st.Hold.Incarnation == inc:
			g.hold.Store(st.Hold)
		case st.Hold != nil:
			g.cancel(fmt.Errorf("%w: incarnation %d was ended", ErrLost, inc))
		case st.Lapsed != inc:
			g.cancel(st.Err)
`, `		case st.Hold != nil:
			g.hold.Store(st.Hold)
		case false:
			g.cancel(fmt.Errorf("%w: incarnation %d was ended", ErrLost, inc))
`, suite("election", "HoldOnSuspend"), sims, churn),
	mutant("pages go before the head is certain", "internal/kv/paged_record_gc.go",
		"	case s == nil || !s.stored || errors.Is(err, ErrUnknown):\n", "	case s != nil && errors.Is(err, ErrUnknown):\n		p.delete(s)\n	case s == nil || !s.stored:\n", pages),
	mutant("a sweep ignores the guard of pages", "internal/kv/paged_record_gc.go",
		"	if guard.Rev == s.guardRev && !abandoned {\n", "	if guard.Rev == 1 && !abandoned {\n", pages),
	mutant("a sweep believes old answers", "internal/kv/paged_record_gc.go",
		"	if err := p.confirmRevision(ctx, s.key, head.Rev); err != nil {\n", "	if err := p.confirmRevision(ctx, s.key, head.Rev); errors.Is(err, ErrUnknown) {\n", pages),
	mutant("the head is written before its pages", "internal/kv/bucket.go",
		"	if err := b.pages.write(ctx, s); err != nil {\n		return 0, err\n	}\n", "	defer b.pages.write(ctx, s)\n", pages),
	mutant("pages go with the record that has replaced theirs", "internal/kv/paged_record_gc.go",
		"		last = old.previous\n", "		last = s\n", pages),
	mutant("a name that was used again is forgotten", "internal/coordination/lease/forget.go",
		"r.Held() || g.Term != r.Term+1 {", "r.Held() {", suite("internal/coordination/lease", "TestForgetKeepsAName")),
	mutant("a name is forgotten whose last holder has just died", "internal/coordination/lease/forget.go",
		"r.Held() || g.Term != r.Term+1 {", "g.Term != r.Term+1 {", suite("internal/coordination/lease", "TestForget$")),
	mutant("a group is forgotten while its members work", "internal/coordination/lease/forget.go",
		"err != nil || alive {\n				return nil, false, err\n", "err != nil || alive {\n				continue\n", suite("balance", "TestForget")),
	mutant("a group is forgotten with who has left it", "internal/coordination/lease/forget.go",
		"isPID(pid) && w.Gone:\n			continue\n", "isPID(pid) && w.Gone:\n", suite("balance", "TestForget")),
	mutant("an election is taken on evidence", "internal/coordination/lease/depose.go",
		"!bucketkey.IsRosterClaim(key)", "!bucketkey.IsClaim(key)", suite("internal/coordination/lease", "OnlyRosters")),
	mutant("takeover: a newcomer does not ask", "internal/coordination/roster/takeover.go",
		"		p.Depose = r.checkAbsentAsNewcomer\n", "", suite("fabric", "AfterACrash")),
	mutant("takeover: one question is enough", "internal/coordination/roster/takeover.go",
		"	return cfg.Probe.run(ctx, pid)\n", "	return noResponder\n", suite("internal/coordination/roster", "OneFailedProbe")),
	mutant("takeover: a newcomer does not read the view", "internal/coordination/roster/takeover.go",
		"err != nil || r.isMemberOf(v) {", "err != nil || v == nil {", suite("internal/coordination/roster", "PlacesNewcomers")),
	mutant("takeover: silence is evidence", "fabric/peer_probe.go",
		"return true, nil", "return false, nil", suite("fabric", "SilenceIsNo")),
	mutant("takeover: standbys hear no reports", "internal/coordination/roster/takeover.go",
		"		reported = signs\n", "		_ = signs\n", suite("fabric", "StandbysHear")),
	mutant("takeover: standbys ask only after a report", "internal/coordination/roster/takeover.go",
		"groups > 0 && place", "groups < 0 && place", suite("balance", "CoordinatorKilled")),
	mutant("takeover: the 503 to a poll is not heard", "fabric/inbound.go",
		"		in.cfg.peers.reportMissedPoll(from)\n", "", suite("balance", "CoordinatorKilled")),
	mutant("takeover: a group does not follow the fabric", "internal/coordination/roster/takeover.go",
		"		p.Depose = r.awaitDepartureFromFabric\n", "", suite("balance", "CoordinatorKilled")),
	mutant("takeover: nobody waits after a reconnect", "internal/coordination/roster/takeover.go",
		"wait > 0 && pause", "wait < 0 && pause", suite("fabric", "NoTakeover")),
	mutant("takeover: nobody looks around", "internal/coordination/roster/member_tracker.go",
		"			t.probeAfterTakeover(ctx, queue)\n", "", suite("fabric", "AfterACrash")),
	mutant("takeover: the successor writes no view", "internal/coordination/roster/coordinator.go",
		`deposed != "" && v.Token < token`, `deposed != "" && false`, suite("internal/coordination/roster", "CountsOnce")),
	mutant("takeover: who was replaced does not renew", "internal/coordination/lease/grant.go",
		"				g.c.s.RenewNow() //", "				//", suite("internal/coordination/lease", "TestDeposedHolder")),
	mutant("takeover: who was replaced goes on", "internal/coordination/lease/grant.go",
		`g.cancel(fmt.Errorf("%w: %s has %s now", ErrDeposed, r.PID, g.c.key))`, "", suite("internal/coordination/roster", "CountsOnce")),
	mutant("takeover: wrong evidence counts again", "internal/coordination/lease/depose.go",
		"	return s.missesRenewal(ctx, r.PID)\n", "	return nil\n", suite("internal/coordination/roster", "CountsOnce")),
	mutant("takeover: the record does not name who was replaced", "internal/coordination/lease/claim.go",
		"Deposed: w.deposed.PID,", "", sims),
	mutant("takeover: an expired session blocks its PID", "internal/coordination/lease/take_pid.go",
		"	guard := claim\n", "	guard := kv.Entry{Key: claim.Key}\n", suite("internal/coordination/lease", "TestTakePIDOfExitedProcess")),
	mutant("a late answer is thrown away", "internal/coordination/lease/renew.go",
		"Patient: true", "Patient: false", suite("internal/coordination/lease", "LateAnswers")),
	mutant("renewals count from the answer", "internal/coordination/lease/renewal_schedule.go",
		"		wait -= trip\n", "", suite("internal/coordination/lease", "LateAnswers")),
	mutant("request: a handler runs before OnAssign", "balance/request_gate.go",
		"assigned && parts.Has(key)", "(assigned || true) && parts.Has(key)", suite("balance", "RequestsHold")),
	mutant("request: a partition moves while its handler runs", "balance/request_gate.go",
		"if !kept(key, n) {", "if !kept(key, n) && false {", suite("balance", "RequestsHold")),
	mutant("request: a handler outlives the lease", "balance/request_handler.go",
		"work.UnderLease(ctx, held)", "work.UnderLease(ctx, context.WithoutCancel(held))", suite("balance", "RequestEnds")),
	mutant("a field of a record has another name", "internal/coordination/lease/record.go",
		`json:"lease_ms"`, `json:"lease"`, suite("internal/coordination/lease", "TestGolden")),
}

func TestMutants(t *testing.T) { natstest.Mutants(t, "../../..", *mutate, mutants) }
