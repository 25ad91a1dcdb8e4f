package consume

import "time"

const (
	// lateSaveDelay is how far the saves must have fallen behind for a warning.
	lateSaveDelay = 5 * time.Second
	// lateSaveWait is the wait for a processor above which the warning blames the CPU. The saves
	// fall behind from about twice that, and a slow disk or link does not lengthen the wait.
	lateSaveWait = 250 * time.Millisecond
	// lateSaveWarningInterval is the shortest time between two warnings.
	lateSaveWarningInterval = 10 * time.Minute
)

// A lateSaveDetector decides when to warn that a lack of CPU delays the saves of the cursors. The
// bucket's write throttle takes a reply's wait for a processor for a queue in the server, and
// admits fewer writes. So the saves fall behind although none of them fails.
type lateSaveDetector struct {
	dueAt    time.Time // when the next round of saves should begin; zero before the first
	warnedAt time.Time
}

// noteRound records that a round of saves begins, and that the next is due after interval.
func (d *lateSaveDetector) noteRound(now time.Time, interval time.Duration) {
	d.dueAt = now.Add(interval)
}

// noteWait reports whether a wait for a processor that has ended at now calls for the warning.
func (d *lateSaveDetector) noteWait(now time.Time, wait time.Duration) (warn bool) {
	late := !d.dueAt.IsZero() && now.Sub(d.dueAt) > lateSaveDelay
	if !late || wait <= lateSaveWait || now.Sub(d.warnedAt) < lateSaveWarningInterval {
		return false
	}
	d.warnedAt = now
	return true
}
