package job

import (
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
)

func TestTableOfRuns(t *testing.T) {
	at := time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC)
	retryAt := at.Add(time.Minute)
	rows := []struct {
		run  election.Run
		want string // from the column RETRY on
	}{
		{election.Run{Attempt: 1, Ended: at, Failure: "exit code 3", RetryAt: retryAt}, "0 0 exit code 3; retry after 1m0s"},
		{election.Run{Attempt: 1, Retry: 1}, "1 0 crashed: its process was killed, or lost its lease or NATS"},
		{election.Run{Attempt: 2, Retry: 1, Ended: at, Failure: "exit code 3", RetryAt: retryAt}, "1 1 exit code 3; not retried"},
		{election.Run{Attempt: 1, Ended: at, AskedToStop: true}, "0 0 ok, after a request to stop"},
	}
	var o runsObject
	for _, row := range rows {
		row.run.Began = at
		o.Runs = append(o.Runs, row.run)
	}

	lines := strings.Split(runsTable(o).Render(200), "\n")[1:]
	for i, row := range rows {
		if got := strings.Join(strings.Fields(lines[i]), " "); !strings.HasSuffix(got, " "+row.want) {
			t.Errorf("line %d is %q, want it to end with %q", i+1, got, row.want)
		}
	}
}
