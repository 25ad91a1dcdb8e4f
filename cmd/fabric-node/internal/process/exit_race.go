package process

import (
	"context"
	"time"
)

const (
	// exitRaceWindow is how much later than a command's exit with 0 the wrapper's own signal may
	// come, and still count as the cause of that exit. It is short, because a script that has
	// finished may itself cause a signal, as by a reboot, and must not be repeated.
	exitRaceWindow = 25 * time.Millisecond
	// minRacedRunTime is how long a command must have run for the wrapper to wait out that window.
	// So the wait costs at most 5 % of the time, and quick commands keep their pace.
	minRacedRunTime = 20 * exitRaceWindow
)

// An exitRace decides whether a command that has exited unasked was stopped by a supervisor. By
// default, systemd and pm2 signal all processes of a service in any order, so a command that traps
// SIGTERM can exit with 0 before its wrapper has seen the signal.
type exitRace struct {
	began    time.Time // when the command was started
	exited   time.Time // zero unless the command has exited unasked
	shutdown time.Time // zero until the wrapper has seen its own signal
}

// noteUnaskedExit records that the command has exited although the wrapper has not signaled it.
func (e *exitRace) noteUnaskedExit(shutdown context.Context) {
	e.exited = time.Now()
	if shutdown.Err() != nil {
		e.noteShutdown()
	}
}

// noteShutdown records that the wrapper has seen its own signal. Only the first call counts.
func (e *exitRace) noteShutdown() {
	if e.shutdown.IsZero() {
		e.shutdown = time.Now()
	}
}

// wasSignaledFirst reports whether shutdown has begun before the end of the window that follows an
// unasked exit. It waits for that end, unless the command was quick.
func (e *exitRace) wasSignaledFirst(shutdown context.Context) bool {
	if e.exited.IsZero() {
		return false
	}
	end := e.exited.Add(exitRaceWindow)
	if !e.shutdown.IsZero() {
		return !e.shutdown.After(end)
	}

	left := time.Until(end)
	if left <= 0 { // its leftovers have outlasted the window
		return false
	}
	if e.exited.Sub(e.began) >= minRacedRunTime {
		select {
		case <-shutdown.Done():
		case <-time.After(left):
		}
	}
	return shutdown.Err() != nil
}
