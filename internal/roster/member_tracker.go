package roster

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
)

// A Survey has what the census of a fabric needs.
type Survey struct {
	Session *lease.Session
	// Foreign is called for each record that is not the fabric's, once for each revision.
	Foreign func(error)
	// Evidence has reports of members that may have ended. If it is nil, only leases count.
	Evidence *Evidence
	Probe    Probe // required with Evidence
	Logger   *slog.Logger
}

// Living returns the census of a fabric. It counts every PID whose claim is held and whose session was seen
// under that incarnation. It leaves out members that have failed according to evidence. The census also
// ends the sessions whose lease has run out, because only the census follows all sessions. Evidence ends no
// session: a member that seems to have failed keeps everything that its lease gives it. It is counted again
// when it has renewed its lease and is found, or has renewed it twice.
func Living(v Survey) Census {
	return func(ctx context.Context, before *View, report func(Count)) error {
		sessions, err := v.Session.Bucket().Watch(ctx, lease.Sessions)
		if err != nil {
			return err
		}
		defer sessions.Close()
		select {
		case <-sessions.Synced():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		// Most claims may be of names that never come again. A process that is here has a session, or was
		// here before.
		pids, err := v.Session.Bucket().WatchSome(ctx, lease.PIDs, func(key string) bool {
			pid := lease.PIDOf(key)
			_, here := before.Find(pid)
			return here || sessions.Has(lease.KeySession(pid))
		})
		if err != nil {
			return err
		}
		defer pids.Close()
		c := &living{Survey: v, before: before, ask: pids.Ask, people: map[string]*person{}, doubts: newDoubts(), answers: make(chan answer)}
		if v.Evidence == nil {
			return c.run(ctx, pids, sessions, &desk{}, report)
		}
		desk, done, err := v.Evidence.open()
		if err != nil {
			return err
		}
		defer done()
		return c.run(ctx, pids, sessions, desk, report)
	}
}

// A person is what the census knows of one PID.
type person struct {
	held       bool
	guest      bool          // the session says that the process is no member
	left       bool          // the last incarnation that ended left by itself
	inc        uint64        // the claim's revision
	since      time.Time     // when this claim was first seen
	session    kv.Entry      // the newest session record
	lease      time.Duration // the lease that session states; 0 if that is not known
	member     *Member       // what the session says about the member; Inc is 0 if that is not known
	challenger *lease.Challenger
}

type living struct {
	Survey
	crowded bool // the last count left members out, because there were too many
	room    int  // the size of the members in a record, when it was last computed
	grown   int  // by how many bytes the record has grown since, at most
	here    int  // the number of members in the last count, with those that have failed by evidence
	before  *View
	ask     func(key string) // reads a claim
	people  map[string]*person
	next    time.Time // when the first lease may run out; renewals only put this off

	doubts  *doubts
	asking  sync.WaitGroup
	answers chan answer
}

// An answer is the result of asking for an incarnation.
type answer struct {
	incarnation
	finding finding
}

func (c *living) run(ctx context.Context, pids, sessions *kv.Watch, desk *desk, report func(Count)) error {
	defer c.asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	reported, changed := false, false
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-timer.C:
		case <-pids.Changed():
		case <-sessions.Changed():
		case r := <-desk.reports:
			c.consider(r)
		case <-desk.reconnected:
			c.doubts.hold(time.Now(), reconnecting)
		case a := <-c.answers:
			changed = c.conclude(a) || changed
		}
		claims, claimsRead := pids.Take()
		changed = c.claims(claims) || changed
		seen, sessionsRead := sessions.Take()
		changed = c.sessions(seen) || changed
		if !claimsRead || !sessionsRead {
			continue
		}
		if !reported {
			c.lookAround(ctx, desk)
		}
		if changed || !reported {
			reported, changed = true, false
			coming, until := c.coming(time.Now())
			report(Count{Members: c.members(), Coming: coming, Until: until, Ended: c.ended(), Suspects: c.doubts.suspects()})
		}
		if !time.Now().Before(c.next) {
			c.next = time.Now().Add(c.challenge(ctx))
		}
		timer.Reset(time.Until(c.inquire(ctx)))
	}
}

// consider takes a report into account, if it is about a member that is here.
func (c *living) consider(r report) {
	if p := c.people[r.pid]; p != nil && p.held && p.inc == r.inc && r.pid != c.Session.PID() {
		c.doubts.see(time.Now(), r.incarnation, r.sign, c.here)
	}
}

// inquire asks the server for the members whose turn it is. It returns when to call it again.
func (c *living) inquire(ctx context.Context) time.Time {
	ask, next := c.doubts.due(time.Now())
	for _, id := range ask {
		c.asking.Go(func() {
			a := answer{id, c.Probe.ask(ctx, id.pid)}
			select {
			case c.answers <- a:
			case <-ctx.Done():
			}
		})
	}
	if next.IsZero() || c.next.Before(next) {
		return c.next
	}
	return next
}

// conclude uses the result of asking. It reports whether this changes the count.
func (c *living) conclude(a answer) (changed bool) {
	changed = c.doubts.found(time.Now(), a.incarnation, a.finding)
	if s := c.doubts.failed(a.incarnation); changed && s != 0 {
		c.Logger.Info("a member failed before its lease ran out", "pid", a.pid, "rev", a.inc, "sign", s)
	}
	return changed
}

func (c *living) of(pid string) *person {
	p, ok := c.people[pid]
	if !ok {
		p = &person{session: kv.Entry{Key: lease.KeySession(pid), Seen: time.Now()}, member: &absent}
		c.people[pid] = p
	}
	return p
}

// claims handles changed claims of PIDs.
func (c *living) claims(entries []kv.Entry) (changed bool) {
	for _, e := range entries {
		r, err := lease.ParsePID(e)
		if err != nil { // the record is foreign or absent, which neither grants nor revokes anything
			c.report(e, err)
			pid := lease.PIDOf(e.Key)
			if p, ok := c.people[pid]; ok && e.Value == nil && !p.held {
				delete(c.people, pid)
			}
			continue
		}
		p := c.of(r.PID)
		p.held, p.left, p.inc, p.since, p.challenger = r.Held(), r.Left(), e.Rev, e.Seen, nil
		c.doubts.forget(r.PID, e.Rev)
		if p.held {
			if _, here := c.before.Find(r.PID); !here && c.Evidence != nil {
				if d := c.before.Ended(r.PID, e.Rev); d.Failed && d.By != 0 {
					c.doubts.adopt(incarnation{r.PID, e.Rev}, d.By)
				}
			}
			c.next = time.Time{}
			p.challenger = c.Session.Challenger(r.PID, e.Rev)
			p.challenger.See(p.session)
			// The session of a member may be missing at the moment. A missing session does not prove that the member
			// has ended.
			if m, ok := c.before.Find(r.PID); ok && m.Inc == e.Rev && p.member.Inc == 0 {
				c.show(p, m)
			}
		}
		changed = true
	}
	return changed
}

// sessions handles changed sessions.
func (c *living) sessions(entries []kv.Entry) (changed bool) {
	for _, e := range entries {
		p := c.of(lease.PIDOf(e.Key))
		anew := p.session.Rev != 0 && e.Rev > p.session.Rev // the session was renewed: this is not the first record that was read
		p.session = e
		if p.inc == 0 && e.Value != nil {
			c.ask(lease.KeyPID(lease.PIDOf(e.Key)))
		}
		if p.challenger != nil {
			p.challenger.See(e)
		}
		r, err := lease.ParseSession(e)
		if err != nil {
			c.report(e, err)
			p.lease = 0
			continue
		}
		if p.member.Inc != r.Inc || p.lease == 0 || r.Lease() < p.lease { // more than the renewal has changed
			c.next = time.Time{}
		}
		p.lease, p.guest = r.Lease(), r.Guest
		if anew && c.doubts.renewed(time.Now(), incarnation{r.PID, r.Inc}) {
			changed = true
		}
		m := &Member{PID: r.PID, Inc: r.Inc, Host: r.Host, Since: r.Since, Meta: r.Meta, NoInbox: r.NoInbox, OwnOnly: r.OwnOnly, Level: r.Level, More: r.More}
		if !p.member.equal(m) {
			c.show(p, m)
			changed = true
		}
	}
	return changed
}

// show stores what a session says about a member.
func (c *living) show(p *person, m *Member) {
	p.member = m
	c.grown += m.size()
}

// report passes on a record that exists, but is not the fabric's.
func (c *living) report(e kv.Entry, err error) {
	if e.Value != nil {
		c.Foreign(err)
	}
}

// members returns all members that are here. If there are too many, it returns the oldest, so that a member
// keeps its place, whoever joins.
func (c *living) members() (list []*Member) {
	c.here = 0
	for _, p := range c.people {
		if !p.held || p.member.Inc != p.inc || p.guest {
			continue
		}
		c.here++
		if c.doubts.failed(incarnation{p.member.PID, p.inc}) == 0 {
			list = append(list, p.member)
		}
	}
	if c.room+c.grown <= maxMembers && !c.crowded {
		return list
	}
	slices.SortFunc(list, func(a, b *Member) int { return cmp.Compare(a.Inc, b.Inc) })
	all := len(list)
	list, c.room = fitting(list)
	c.grown = 0
	crowded := len(list) < all
	if crowded && !c.crowded {
		c.Logger.Warn("more members than a view holds: those who came last are left out", "members", all, "kept", len(list))
	}
	c.crowded = crowded
	return list
}

// coming returns how many processes have lately claimed a PID, and are not members yet because their
// session is missing. until is when the last of them will probably be one.
func (c *living) coming(now time.Time) (n int, until time.Time) {
	for _, p := range c.people {
		if by := p.since.Add(Soon); p.held && p.member.Inc != p.inc && now.Before(by) {
			n++
			if by.After(until) {
				until = by
			}
		}
	}
	return n, until
}

// ended returns a function that tells how a member ended. The member has failed if its claim says so, or if
// there is evidence. If there is no claim any more, the member left long ago: the server keeps the claims of
// those that failed for much longer.
func (c *living) ended() func(*Member) Departure {
	died := make(map[string]bool, len(c.people))
	signs := make(map[incarnation]Sign)
	for pid, p := range c.people {
		died[pid] = !p.left && !(p.held && p.guest) // a coordinator of 0.2.0 lists guests
		if id := (incarnation{pid, p.inc}); c.doubts.failed(id) != 0 {
			signs[id] = c.doubts.failed(id)
		}
	}
	return func(m *Member) Departure {
		by := signs[incarnation{m.PID, m.Inc}]
		return Departure{PID: m.PID, Inc: m.Inc, Failed: by != 0 || died[m.PID], By: by}
	}
}

// challenge ends the sessions whose lease has run out, and returns when to look again.
func (c *living) challenge(ctx context.Context) time.Duration {
	next := time.Hour
	for _, p := range c.people {
		if p.challenger == nil {
			continue
		}
		over, wait := p.challenger.Challenge(ctx)
		if over {
			p.challenger = nil // the new record of the claim will arrive soon
			continue
		}
		next = min(next, wait)
	}
	return next
}
