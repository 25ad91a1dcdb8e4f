package gap

import "time"

// interval is one tick of a Reporter or a Watcher. Both count ticks instead of reading the clock,
// so that a process that was paused does not blame the others for their silence.
const interval = time.Second

// These numbers of ticks are the schedule of a Reporter that has nothing more to report. Its empty
// reports reveal an earlier report that a broken route has lost, once that route is back.
const (
	// For activeTicks after its last run, a Reporter sends a report every activeReportTicks.
	activeTicks       = 120
	activeReportTicks = 3
	// It then rests, and sends a report every restingReportTicks until reportingTicks have passed.
	// Subscribers do not await those reports, so a crash no longer alarms them.
	restingReportTicks = 15
	reportingTicks     = 300
)

const (
	// spreadTime is how long a confirmed subscription may take to reach all servers, plus the time
	// that a report takes from there.
	spreadTime = 500 * time.Millisecond
	// silenceTicks is how long a Watcher waits for the next report of an active publisher.
	silenceTicks = 10
	// sweepTicks is how long a Tally keeps an ID for its report, at least. It exceeds silenceTicks,
	// so a report that comes too late for its IDs has caused an alarm already.
	sweepTicks = 15
	// maxLostReportAge is how old the lost report of an unknown publisher may be to cause an alarm.
	// An older report may have arrived, because a Watcher forgets a publisher after forgetTicks.
	maxLostReportAge = 10 * time.Minute
	forgetTicks      = int(2 * maxLostReportAge / interval)
)
