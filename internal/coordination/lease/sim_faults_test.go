package lease_test

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Faults of messages. Each has its share of faultProbability.

// drawsFault decides at random whether a fault of this kind happens, and counts it if so.
func (s *simServer) drawsFault(share float64, kind string) bool {
	if s.faultProbability == 0 || s.rand.Float64() >= s.faultProbability*share {
		return false
	}
	s.faults[kind]++
	return true
}

// drawDelay returns a random delay. It is either short, which reorders messages, or longer than the
// sender's timeout, up to one and a half times the longest lease.
func (s *simServer) drawDelay() time.Duration {
	if s.rand.IntN(2) == 0 {
		return time.Duration(s.rand.Int64N(int64(300 * time.Millisecond)))
	}
	return time.Duration(s.rand.Int64N(int64(simLongest * 3 / 2)))
}

// transit delivers a request to the stream. It may lose, delay or duplicate it.
func (s *simServer) transit(m message) {
	write := m.subject[0] == '$' && m.subject[1] == 'K'
	switch {
	case s.drawsFault(0.12, "request lost"):
	case s.drawsFault(0.15, "request late"):
		s.after(s.drawDelay(), func() { s.serve(m) })
	case s.drawsFault(0.12, "request repeated"):
		s.serve(m)
		s.after(s.drawDelay(), func() { s.serve(m) })
	case write && s.drawsFault(0.08, "busy"):
		s.reply(m.reply, apiFailure(400, 10164, "wrong last sequence"))
	case write && s.drawsFault(0.04, "unavailable"):
		s.reply(m.reply, apiFailure(503, 10008, "JetStream system temporarily unavailable"))
	case write && s.drawsFault(0.04, "unavailable, and applied"):
		s.serve(message{w: m.w, subject: m.subject, header: m.header, data: m.data})
		s.reply(m.reply, apiFailure(503, 10008, "JetStream system temporarily unavailable"))
	case write && s.drawsFault(0.03, "refused from the past"):
		s.reply(m.reply, wrongLast(1))
	default:
		s.serve(m)
	}
}

// reply delivers a reply to the client. It may lose, delay or duplicate it.
func (s *simServer) reply(to string, data []byte) {
	if to == "" {
		return
	}
	switch {
	case s.drawsFault(0.12, "answer lost"):
	case s.drawsFault(0.15, "answer late"):
		s.after(s.drawDelay(), func() { s.route(to, nil, data) })
	case s.drawsFault(0.10, "answer repeated"):
		s.route(to, nil, data)
		s.after(s.drawDelay(), func() { s.route(to, nil, data) })
	default:
		s.route(to, nil, data)
	}
}

// feed delivers a change notification. It may lose, delay or duplicate it.
func (s *simServer) feed(send func()) {
	switch {
	case s.drawsFault(0.25, "change lost"):
	case s.drawsFault(0.15, "change late"):
		s.after(s.drawDelay(), send)
	case s.drawsFault(0.10, "change repeated"):
		send()
		s.after(s.drawDelay(), send)
	default:
		send()
	}
}

// forge publishes a change notification that does not match the bucket: it repeats an old record, or
// invents one with a past or future revision.
func (s *simServer) forge(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.bucket
	if b == nil {
		return
	}
	if past := b.past[key]; len(past) > 0 && s.rand.IntN(2) == 0 {
		r := past[s.rand.IntN(len(past))]
		s.faults["old record on the feed"]++
		s.publish(key, r.seq, r.value)
		return
	}
	rev := b.read(key).seq + uint64(s.rand.IntN(3)) // as it is, or as it may be next
	if s.rand.IntN(2) == 0 {
		rev = b.last + 1 + uint64(s.rand.IntN(2))
	}
	var record any = lease.ClaimRecord{Key: key, State: "released", PID: "p0", Term: 70}
	switch pid := key[strings.LastIndex(key, ".")+1:]; {
	case strings.HasPrefix(key, "c.p."):
		record = lease.PIDRecord{Key: key, State: "dead", PID: pid}
	case strings.HasPrefix(key, "s."):
		record = lease.SessionRecord{Key: key, PID: pid, Inc: b.read(bucketkey.PIDClaim(pid)).seq, LeaseMS: 1}
	}
	data, err := json.Marshal(record)
	if err != nil {
		panic(err)
	}
	s.faults["forged record on the feed"]++
	s.publish(key, rev, data)
}

// writeForeignRecord overwrites a key with a value that is not a valid record.
func (s *simServer) writeForeignRecord(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bucket == nil {
		return
	}
	s.faults["foreign record"]++
	garbage := []byte(`{"key":"somebody else's"}`)
	if s.bucket.read(key).seq == 0 {
		s.checker.absentUntil[key] = time.Now()
	}
	seq := s.bucket.store(key, simRecord{value: garbage, stored: time.Now()})
	s.publish(key, seq, garbage)
}

// expireEarly removes the records with a TTL whose keys have the prefix, as a server does when its
// clock is ahead. [simChecker.mayExpire] has the one exception.
func (s *simServer) expireEarly(prefix string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bucket == nil {
		return
	}
	for key, r := range s.bucket.keys {
		if strings.HasPrefix(key, prefix) && !r.expires.IsZero() && s.checker.mayExpire(key) {
			s.faults["record expired early"]++
			s.bucket.forget(key, r)
			delete(s.bucket.keys, key)
		}
	}
}

// loseBucket removes the bucket.
func (s *simServer) loseBucket() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults["bucket lost"]++
	s.bucket = nil
	s.checker.newBucket()
}

// rollBack restarts the server with the bucket as it was the given time ago.
func (s *simServer) rollBack(ago time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.bucket
	if b == nil {
		return
	}
	then := time.Now().Add(-ago)
	i := slices.IndexFunc(b.saved, func(n simSnapshot) bool { return n.at.After(then) }) - 1
	if i < 0 {
		return
	}
	s.faults["bucket rolled back"]++
	b.last, b.keys, b.saved = b.saved[i].last, b.saved[i].keys, b.saved[:i]
	clear(b.past)
	maps.DeleteFunc(b.byID, func(_ string, r simRecord) bool { return r.seq > b.last })
	s.checker.newBucket()
}

// restart closes every connection. The stream stays, and comes back after the time
// given.
func (s *simServer) restart(outage time.Duration) {
	s.mu.Lock()
	s.faults[map[bool]string{true: "server restart", false: "outage"}[outage == 0]]++
	s.down = outage > 0
	ways := slices.Clone(s.links)
	s.mu.Unlock()
	for _, y := range ways {
		y.kill()
	}
	if outage > 0 {
		s.after(outage, func() { s.down = false })
	}
}

func (s *simServer) setFaultProbability(p float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faultProbability = p
}

func (s *simServer) count(kind string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[kind]++
}

func (s *simServer) duplicateCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.duplicates
}

func (s *simServer) faultCount() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.faults {
		n += c
	}
	return n
}

// What happens to processes, to the server and to the bucket.

const (
	// simCalm is how long nothing happens before the bucket is lost or rolled back,
	// which is assumed not to happen while a holder is cut off, or a process that has
	// seen nothing of the bucket is started: long enough that pings have found every dead
	// connection.
	simCalm = 6 * time.Second
	// simHealing is how long after the last fault what was forged on the feed is
	// forgotten, and leaderBound how long after that somebody leads: a crash or a
	// suspension may be as young as that.
	simHealing  = 3 * kv.Reread
	leaderBound = 10 * time.Second
)

// nemesis injects faults until there have been enough, and returns the times at which all of them had
// healed.
func (w *simWorld) nemesis(faults int) (healed []time.Time) {
	for n := 1; w.s.faultCount() < faults; n++ {
		w.s.setFaultProbability(0.5 + 0.5*w.rand.Float64())
		for range 80 {
			time.Sleep(w.between(100*time.Millisecond, 4*time.Second))
			w.injectFault()
		}
		w.heal()
		if w.replicas > 1 {
			w.electCalmly()
		}
		if n%2 == 1 {
			w.quiet.Store(true)
			time.Sleep(2*simGuestLease + simCalm) // and who is about to join has
			if w.rand.IntN(2) == 0 {
				w.s.loseBucket()
			} else {
				w.s.rollBack(w.between(simLongest, 15*time.Second))
			}
			time.Sleep(w.closedTime() + simCalm)
			w.quiet.Store(false)
		}
		time.Sleep(simHealing + simGuestLease)
		healed = append(healed, time.Now())
		time.Sleep(leaderBound)
	}
	return healed
}

// closedTime returns for how long a bucket stays closed after it was lost.
func (w *simWorld) closedTime() time.Duration {
	if w.replicas > 1 {
		return kv.ReplicatedLease
	}
	return simLongest
}

// elect drops all requests to JetStream for d, as the servers do while they elect a leader. The
// connections stay open.
func (s *simServer) elect(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults["election"]++
	s.leaderlessUntil = time.Now().Add(d)
}

// electCalmly holds an election that every process notices, while nothing else is wrong. The wait
// after it is shorter than a lease, but must be enough for every live process to renew.
func (w *simWorld) electCalmly() {
	setCalm := func(calm bool) {
		w.s.mu.Lock()
		defer w.s.mu.Unlock()
		w.s.checker.calm = calm
	}
	w.quiet.Store(true)
	defer w.quiet.Store(false)
	time.Sleep(2*simGuestLease + simCalm)

	setCalm(true)
	defer setCalm(false)
	d := w.between(simGuestLease*2/5, simGuestLease)
	w.s.elect(d)
	time.Sleep(d + simGuestLease)
}

// heal ends every fault.
func (w *simWorld) heal() {
	w.s.setFaultProbability(0)
	w.s.mu.Lock()
	w.s.down = false
	w.s.leaderlessUntil = time.Time{}
	ways := w.s.links
	w.s.mu.Unlock()
	for _, y := range ways {
		y.set(true, true, false)
	}
}

func (w *simWorld) between(low, high time.Duration) time.Duration {
	return low + time.Duration(w.rand.Int64N(int64(high-low)))
}

// injectFault injects one fault, usually into a leader.
func (w *simWorld) injectFault() {
	p := w.pick()
	if w.rand.IntN(3) > 0 {
		p = w.leader()
	}
	y, lose := p.link, w.rand.IntN(2) == 0
	healAfter := func(low, high time.Duration) {
		time.AfterFunc(w.between(low, high), func() { y.set(true, true, lose) })
	}
	if w.rand.IntN(8) == 0 { // the server's clock steps forward at some moment of the fault
		time.AfterFunc(w.between(0, simLongest), func() { w.s.expireEarly("") })
	}
	switch n := w.rand.IntN(100); {
	case p.isGuest() && w.rand.IntN(3) == 0: // only its claim still states its lease
		w.s.count("guest cut, and its session expires")
		y.set(false, false, false)
		w.s.expireEarly(bucketkey.Session(p.pid))
		healAfter(simGuestLease*9/10, simGuestLease*11/10)
	case n < 12:
		w.s.count("cut")
		y.set(false, false, false)
		healAfter(100*time.Millisecond, 2*simLongest)
	case n < 22:
		w.s.count("answers cut")
		y.set(true, false, false)
		healAfter(100*time.Millisecond, 2*simLongest)
	case n < 32: // a renewal waits in the network until the lease has run out, and arrives
		w.s.count("requests late")
		lose = false
		y.set(false, false, false)
		healAfter(simShortest*9/10, simLongest*11/10)
	case n < 40:
		w.s.count("connection killed")
		y.kill()
	case n < 50:
		w.s.count("crash")
		y.set(false, false, lose)
		p.crash()
		healAfter(0, 2*simLongest)
	case n < 60:
		w.suspend(p)
	case n < 63:
		w.s.restart(0)
	case n < 66:
		w.s.restart(w.between(500*time.Millisecond, 2*simLongest))
	case n < 71 && w.replicas > 1:
		w.s.elect(w.between(300*time.Millisecond, 2*simLongest))
	case n < 76:
		w.s.expireEarly(bucketkey.Session(p.pid))
	case n < 80:
		w.s.writeForeignRecord(bucketkey.Session(p.pid))
	default:
		keys := []string{bucketkey.Session(p.pid), bucketkey.PIDClaim(p.pid), bucketkey.Election("x"), bucketkey.Election("y")}
		w.s.forge(keys[w.rand.IntN(len(keys))])
	}
}

// suspend suspends the machine of a process. Its messages stop and its timers do not advance. A lease that
// is shorter than the suspension must be invalid when it wakes.
func (w *simWorld) suspend(p *simProc) {
	d := w.between(0, 3*simLongest)
	if w.rand.IntN(4) == 0 {
		d = time.Hour
	}
	w.s.count("suspended")
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asleep.Add(int64(d))
	for g := range p.grants {
		if d >= p.lease && g.Valid() {
			w.t.Errorf("%s: term %d is valid after a suspension of %v", p.pid, g.Term, d)
		}
	}
}
