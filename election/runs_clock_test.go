package election

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A job is done. Then the server's clock shows a time long ago for a moment, as that of a machine that has just
// started. The job is not done again before its next time, neither during that moment nor afterwards.
func TestClockIsBehindForAMoment(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2027, 3, 1, hour, 0, 0, 0, time.UTC) }
	for _, ago := range []time.Duration{30 * time.Hour, 365 * 24 * time.Hour} {
		d := diary{Job: Job{Since: at(1), Runs: []Run{{PID: "a", Began: at(3), Ended: at(4), Attempt: 1, Due: at(3)}}}}
		for _, tt := range []struct {
			now time.Time
			due bool
		}{
			{at(5), false}, {at(5).Add(-ago), false}, {at(5).Add(time.Minute - ago), false},
			{at(5).Add(-ago - 48*time.Hour), false}, // and yet another server
			{at(3).Add(30 * time.Minute), false},    // a server whose clock is half an hour behind
			{at(6), false}, {at(26), false}, {at(27), true},
		} {
			d.correct(tt.now)
			if _, due, err := (&diary{Job: d.Job}).periodic(tt.now, tt.now, 24*time.Hour); due != tt.due || err != nil {
				t.Errorf("%v ago: at %v a period has passed: %t, %v; want %t", ago, tt.now, due, err, tt.due)
			}
			if _, due, err := d.scheduled(tt.now, plan{Schedule: dailyAt(3), late: DefaultMaxLate}); due != tt.due || err != nil {
				t.Errorf("%v ago: at %v the schedule is due: %t, %v; want %t", ago, tt.now, due, err, tt.due)
			}
			value := natstest.Must(json.Marshal(d))(t) // as the next leader reads it
			d = diary{}
			natstest.Check(t, json.Unmarshal(value, &d))
		}
	}
}

// No host is up on Monday, and a person does the job by hand. A host that starts in time on Tuesday does that day's job.
func TestScheduleAfterARunByHand(t *testing.T) {
	monday := time.Date(2026, 12, 21, 3, 0, 0, 0, time.UTC)
	byHand := Run{Began: monday.Add(6 * time.Hour), Ended: monday.Add(7 * time.Hour), Attempt: 1, Manual: true}
	var d diary
	d.Since, d.Next, d.Runs = monday.Add(-time.Hour), monday, []Run{byHand}
	tuesday := monday.Add(24 * time.Hour)
	run, due, err := d.scheduled(tuesday.Add(20*time.Minute), plan{Schedule: dailyAt(3), first: true, late: DefaultMaxLate})
	if !due || err != nil || !run.Due.Equal(tuesday) {
		t.Errorf("scheduled = %+v, %t, %v; want the run of %v", run, due, err, tuesday)
	}
}
