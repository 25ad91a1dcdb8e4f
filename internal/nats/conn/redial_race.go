package conn

import (
	"os"
	"slices"
	"time"
)

// An addressRace describes the quick attempts on a host name that has other addresses than the one
// that broke.
type addressRace struct {
	addresses     []string
	firstDelay    time.Duration // between the first two attempts
	lastStart     time.Time     // no attempt starts later
	needsGreeting bool          // a frozen server still accepts connections
}

// raceFor returns the race for the addresses of target. ok is false unless the connection to target
// has just broken, and there is a new address to try.
func (r *redialer) raceFor(target string, addresses []string) (race addressRace, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	left := quickAttemptPeriod - time.Since(r.brokeAt)
	unresolved := addresses[0] == target // dialing a name includes a DNS lookup
	if target != r.target || left <= 0 || unresolved || slices.Equal(addresses, []string{r.address}) {
		return race, false
	}
	return addressRace{
		addresses:     addresses,
		firstDelay:    r.timeout,
		lastStart:     time.Now().Add(max(left, r.timeout)),
		needsGreeting: r.silent,
	}, true
}

// raceAddresses makes staggered attempts, as Happy Eyeballs (RFC 8305) does, and returns the first
// socket that succeeds.
//
// An address is not a server. Those of one name may all lead to the failed server, as with a load
// balancer in several zones, or with IPv4 and IPv6. Or each may be a healthy server of its own that
// is slow to greet. So a slow attempt is not given up: the next one starts beside it after the
// quick timeout, and its address gets another turn, because a balancer may then choose differently.
//
// An address that has failed is retried after each quick timeout too. Its server may be restarting,
// and the slow address may never respond.
func (r *redialer) raceAddresses(target string, race addressRace) attemptResult {
	results := make(chan attemptResult)
	decided := make(chan struct{})
	defer close(decided)

	// An attempt has the usual timeouts however late it starts, because its server may be healthy
	// and only slow.
	attempt := func(address string) {
		result := r.attempt(target, address, connectTimeout)
		if race.needsGreeting {
			result = result.requireGreeting(connectTimeout)
		}
		result.offer(results, decided)
	}

	queue := slices.Clone(race.addresses)
	delay := race.firstDelay
	var failed []string // since the last quick timeout
	var inFlight int
	lastErr := os.ErrDeadlineExceeded
	for {
		var started string
		var slow <-chan time.Time
		if time.Now().Before(race.lastStart) {
			slow = time.After(delay)
			if len(queue) > 0 {
				started, queue = queue[0], queue[1:]
				inFlight++
				go attempt(started)
			}
		}
		if inFlight == 0 {
			return attemptResult{err: lastErr}
		}

		select {
		case <-slow:
			delay = r.recordMiss()
			queue = slices.Concat(failed, queue)
			failed = nil
			if started != "" {
				queue = append(queue, started)
			}
		case result := <-results:
			if result.err == nil {
				return result
			}
			inFlight--
			lastErr = result.err
			if !slices.Contains(queue, result.address) {
				failed = append(failed, result.address)
			}
		}
	}
}
