package process

import (
	"context"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestExitRace(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name        string
		runTime     time.Duration
		signalAfter time.Duration // from the command's exit to the wrapper's signal
		leftovers   time.Duration // from the command's exit until its last process is gone
		want        bool
		wantWait    time.Duration
	}{
		{name: "the wrapper's signal is a little late", runTime: 500 * ms, signalAfter: 3 * ms, want: true, wantWait: 3 * ms},
		{name: "the script reboots its host", runTime: time.Minute, signalAfter: 150 * ms, wantWait: 25 * ms},
		{name: "a quick script", runTime: 499 * ms, signalAfter: 3 * ms},
		{name: "a quick script whose wrapper has the signal", runTime: ms, signalAfter: -ms, want: true},
		{name: "a signal just after the exit, beside leftovers", runTime: time.Second, signalAfter: 3 * ms, leftovers: time.Second, want: true},
		{name: "a later signal beside leftovers", runTime: time.Second, signalAfter: 150 * ms, leftovers: time.Second},
		{name: "leftovers replace the wait", runTime: time.Second, signalAfter: long, leftovers: time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			natstest.FakeTime(t, func(t *testing.T) {
				race := exitRace{began: time.Now()}
				shutdown := natstest.Within(t, tt.runTime+tt.signalAfter)
				time.Sleep(tt.runTime)
				race.noteUnaskedExit(shutdown)

				// The runner sees the signal while it waits for leftovers.
				gone := time.After(tt.leftovers)
				select {
				case <-shutdown.Done():
					race.noteShutdown()
					<-gone
				case <-gone:
				}

				began := time.Now()
				if got := race.wasSignaledFirst(shutdown); got != tt.want {
					t.Errorf("wasSignaledFirst = %t, want %t", got, tt.want)
				}
				if got := time.Since(began); got != tt.wantWait {
					t.Errorf("it has waited for %v, want %v", got, tt.wantWait)
				}
			})
		})
	}
}

// The runner may see the exit before a signal that has arrived already.
func TestUnaskedZeroBesideAShutdownIsAborted(t *testing.T) {
	signaled, signal := context.WithCancel(t.Context())
	signal()

	for stopSignal, want := range map[syscall.Signal]bool{0: true, syscall.SIGTERM: false} {
		r := &runner{Shutdown: signaled, Grace: Grace{StopSignal: stopSignal}, child: new(child), timer: new(killTimer)}
		r.handleExit()
		if got := r.wasAborted(); got != want {
			t.Errorf("with the stop signal %d, wasAborted = %t, want %t", stopSignal, got, want)
		}
	}
}
