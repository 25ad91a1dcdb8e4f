package election

import (
	"testing"
	"time"
)

// TestRival: a host learns that another command has done the job, unless an update explains it.
func TestRival(t *testing.T) {
	type call struct {
		name, command string
		rival         bool
	}
	for _, tt := range []struct {
		about  string
		nights [][]call // the first call of each night does the job
	}{
		{"one job", [][]call{{{"a", "1", false}, {"b", "1", false}}, {{"b", "1", false}, {"a", "1", false}}}},
		{"two teams", [][]call{
			{{"web", "files", false}, {"db", "tables", true}}, {{"web", "files", false}, {"db", "tables", true}},
			{{"db", "tables", false}, {"web", "files", true}}, {{"db", "tables", false}, {"web", "files", true}},
		}},
		{"two lines in one crontab", [][]call{
			{{"a", "files", false}, {"a", "tables", true}}, {{"a", "files", false}, {"a", "tables", true}}, {{"a", "files", false}, {"a", "tables", true}},
		}},
		{"an update, a host each night", [][]call{
			{{"a", "1", false}, {"b", "1", false}, {"c", "1", false}},
			{{"b", "1", false}, {"a", "2", false}, {"c", "1", false}},
			{{"a", "2", false}, {"b", "2", false}, {"c", "1", false}},
			{{"c", "2", false}, {"b", "2", false}, {"a", "2", false}},
		}},
		{"a host that was forgotten by an update", [][]call{
			{{"a", "1", false}, {"b", "1", false}}, {{"a", "2", false}, {"b", "1", false}}, {{"a", "2", false}}, {{"a", "2", false}}, {{"a", "2", false}},
			{{"a", "2", false}}, {{"a", "2", false}}, {{"a", "2", false}}, {{"a", "2", false}, {"b", "1", true}},
		}},
		{"a date in the command", [][]call{
			{{"a", "1", false}, {"a", "2", true}, {"a", "3", false}, {"a", "4", false}}, {{"a", "5", false}, {"a", "6", false}},
		}},
		{"two teams, one with a date in its command", [][]call{
			{{"web", "tar", false}, {"db", "dump ... (1)", true}}, {{"web", "tar", false}, {"db", "dump ... (2)", true}},
			{{"web", "tar", false}, {"db", "dump ... (3)", true}},
		}},
		{"no command is known", [][]call{{{"a", "", false}, {"b", "x", false}}, {{"b", "x", false}, {"a", "", false}}}},
	} {
		var d diary
		for i, night := range tt.nights {
			now := time.Date(2027, 3, 1+i, 3, 0, 0, 0, time.UTC)
			for j, c := range night {
				now = now.Add(time.Second)
				if j == 0 {
					d.Runs = append(d.Runs, Run{By: c.name, Command: c.command, Began: now, Ended: now})
				} else if got := d.rival(c.name, c.command, now, time.Time{}); got != c.rival {
					t.Errorf("%s, night %d: %s with %q meets a rival: %t, want %t", tt.about, i+1, c.name, c.command, got, c.rival)
				}
				d.meet(c.name, c.command, now)
			}
		}
	}
}
