package conn

import (
	"time"

	"github.com/nats-io/nats.go"
)

// unlimitedReconnects is the MaxReconnect with which nats.go never gives up.
const unlimitedReconnects = -1

// A reconnectLimit makes the caller's nats.MaxReconnects last as long as in plain nats.go. A node's
// short delays would use up ten attempts in a second, so that one restart could end every member.
//
// It therefore counts only the rounds of attempts that nats.go would have made too, and hides the
// limit from nats.go until the last one. nats.go then ends the connection itself, so that the
// caller gets the usual LastError and calls of its handlers.
type reconnectLimit struct {
	maxRounds  int
	plainDelay time.Duration // the longest that plain nats.go would wait between two rounds

	counted     int       // rounds in this outage
	lastCounted bool      // the latest round is among them
	nextDue     time.Time // a round that begins earlier does not count
}

// limitReconnects puts the MaxReconnect of o under a reconnectLimit. It wraps o's delay callback.
func (r *reconnectPolicy) limitReconnects(o *nats.Options, jitter time.Duration) {
	limit := reconnectLimit{maxRounds: o.MaxReconnect, plainDelay: nats.DefaultReconnectWait + jitter}
	o.MaxReconnect = unlimitedReconnects

	selectServer := o.ReconnectToServerCB
	nextDelay := o.CustomReconnectDelayCB
	o.CustomReconnectDelayCB = func(round int) time.Duration {
		delay := nextDelay(round)
		if round > 1 && limit.isReached() {
			// nats.go drops its servers one after the other, and also waits between some of them.
			delay = max(delay, limit.plainDelay)
		}

		nc := r.gate.nc.Load()
		loginRefused := nc != nil && IsPermanent(reconnectRefusal(nc))
		maxReconnect := limit.recordRound(round, delay, loginRefused)

		// nats.go has no setter for these fields, and does not hold its lock here. But it reads
		// them only in doReconnect, which is our caller, and its lock orders successive calls of
		// doReconnect. The program can read Opts too, so an ordinary outage writes nothing.
		if nc != nil && nc.Opts.MaxReconnect != maxReconnect {
			nc.Opts.MaxReconnect = maxReconnect

			// With this callback, nats.go would drop all servers before their last attempts.
			if limit.isReached() {
				nc.Opts.ReconnectToServerCB = nil
			} else {
				nc.Opts.ReconnectToServerCB = selectServer
			}
		}
		return delay
	}
}

// recordRound records that a round begins after delay, and returns the MaxReconnect for it. The
// first round of an outage is 1. While the login is refused, every round counts.
func (l *reconnectLimit) recordRound(round int, delay time.Duration, loginRefused bool) int {
	if round == 1 {
		l.counted = 0
	}
	// nats.go's delay starts when a round has ended, and attempts that time out make a round long.
	if round == 1 || l.lastCounted {
		l.nextDue = time.Now().Add(l.plainDelay)
	}

	l.lastCounted = loginRefused || delay >= time.Until(l.nextDue)
	if l.lastCounted {
		l.counted++
	}
	if !l.isReached() {
		return unlimitedReconnects
	}
	return l.maxRounds
}

func (l *reconnectLimit) isReached() bool { return l.counted >= l.maxRounds }
