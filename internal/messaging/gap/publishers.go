package gap

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// maxClockDrift is the divisor of the time by which two machines' clocks may drift apart.
const maxClockDrift = 1000

// A publisherTable follows the reports of each publisher, and notices those that are lost or
// overdue. It does no I/O and reads no clock. Watcher.mu guards it.
type publisherTable struct {
	// owedFrom is when the node's subscription to the reports had reached all servers. An earlier
	// report may be missing without a fault.
	owedFrom   time.Time
	publishers map[Process]*publisher
}

// A publisher is what a subscriber knows about one process's reports.
type publisher struct {
	reports uint64 // how many reports with runs it has sent
	// origin is when the publisher's clock showed 0, by the subscriber's clock. The estimate is too
	// late by the time that the quickest report has taken.
	origin  time.Time
	heardAt time.Time
	silent  int  // ticks since heardAt
	awaited bool // the publisher has promised another report
}

// hear records a report that has arrived at the time now. It returns the origin of the publisher's
// clock, and whether an earlier report is lost.
func (t *publisherTable) hear(from Process, r *wire.TopicReport, now time.Time) (origin time.Time, lost bool) {
	p, known := t.publishers[from]
	if !known {
		p = new(publisher)
		t.publishers[from] = p
	}
	p.estimateOrigin(now.Add(-r.SentAt), now)

	mayBeForgotten := !known && r.SentAt-r.EarlierAt >= maxLostReportAge
	lost = r.Earlier > p.reports && !mayBeForgotten && p.origin.Add(r.EarlierAt).After(t.owedFrom)

	p.reports = max(p.reports, r.Earlier+uint64(min(len(r.Runs), 1)))
	p.heardAt = now
	p.silent = 0
	// A report from before owedFrom may have come through an earlier subscription, and the goodbye
	// may have been sent between the two subscriptions.
	p.awaited = r.State == wire.PublisherActive && p.origin.Add(r.SentAt).After(t.owedFrom)
	if r.State == wire.PublisherGone {
		delete(t.publishers, from)
	}
	return p.origin, lost
}

// estimateOrigin takes in the origin that a new report suggests. The earliest origin is the best,
// because its report was the quickest. But an estimate ages, since clocks drift. It is void after a
// silence, in which the publisher's machine may have been suspended with its clock stopped.
func (p *publisher) estimateOrigin(suggested, now time.Time) {
	if p.heardAt.IsZero() || p.silent >= silenceTicks {
		p.origin = suggested
		return
	}

	p.origin = p.origin.Add(now.Sub(p.heardAt) / maxClockDrift)
	if suggested.Before(p.origin) {
		p.origin = suggested
	}
}

// tick ages the publishers, and reports whether the next report of one has just become overdue.
func (t *publisherTable) tick() (overdue bool) {
	for from, p := range t.publishers {
		p.silent++
		if p.awaited && p.silent == silenceTicks {
			overdue = true
		}
		if p.silent > forgetTicks {
			delete(t.publishers, from)
		}
	}
	return overdue
}
