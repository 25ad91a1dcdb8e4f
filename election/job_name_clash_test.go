package election

import (
	"strings"
	"testing"
	"time"
)

// A host learns that another command has run the job, unless a deployment explains it.
func TestJobNameClash(t *testing.T) {
	// A night is a list of calls, as host:command. The first one does the job. A call with ! is told of a clash, and one
	// with ? is warned. A + lets an hour pass. A # stands for the checksum of arguments.
	for about, nights := range map[string][]string{
		"one job":                        {"a:1 b:1", "b:1 a:1"},
		"no command is known":            {"a: b:x", "b:x a:"},
		"two teams":                      {"web:tar db:dump!", "web:tar + db:dump!", "db:dump web:tar!", "db:dump web:tar!"},
		"two teams that update":          {"web:1 db:x!", "web:1 db:y! db:y!", "web:1 db:y!", "web:2 db:y!", "db:z web:2!"},
		"two teams, one with a date":     {"web:sh#0 db:sh#1!", "web:sh#0 db:sh#2!", "web:sh#0 db:sh#3!"},
		"two teams, both with a date":    {"web:tar#1 db:dump#1!", "web:tar#2 db:dump#2!", "web:tar#3 db:dump#3!"},
		"two lines for one time":         {"a:tar a:dump! + a:dump!", "a:dump a:tar!", "a:tar a:dump!"},
		"two lines for two times":        {"a:tar + a:dump?", "a:tar + a:dump!", "a:tar + a:dump! + a:dump!"},
		"two lines on two hosts":         {"a:tar b:tar + a:dump? b:dump", "a:tar b:tar + a:dump! b:dump!"},
		"three lines":                    {"a:tar + a:dump? + a:sync", "a:tar + a:dump! + a:sync!", "a:tar + a:dump! + a:sync!"},
		"two lines, one with a date":     {"a:tar + a:dump#1?", "a:tar + a:dump#2!", "a:tar + a:dump#3!"},
		"the first line has a date":      {"a:tar#1 + a:dump?", "a:tar#2 + a:dump!", "a:tar#3 + a:dump!"},
		"both lines have a date":         {"a:tar#1 + a:dump#1?", "a:tar#2 + a:dump#2!", "a:tar#3 + a:dump#3!"},
		"an update, a host each night":   {"a:1 b:1 c:1", "b:1 a:2 c:1", "a:2 b:2 c:1", "c:2 b:2 a:2"},
		"an update within a period":      {"a:1 b:1 c:1 + a:2? b:1 c:1 + a:2 b:2 c:1 + a:2 b:2 c:2", "a:2 b:2 c:2"},
		"an update that is taken back":   {"a:1 b:1", "a:2 b:2 + a:1 b:2 + a:1 b:1", "a:1 b:1", "a:1 b:3", "a:3 b:3"},
		"one host tries several updates": {"a:1 b:1", "a:1 b:2", "a:1 b:3", "a:1 b:3", "a:1 b:4", "a:4 b:4"},
		"an update forgets a host":       {"a:1 b:1", "a:2 b:1", "a:2", "a:2", "a:2", "a:2", "a:2", "a:2", "a:2 b:1!"},
		"a date in the command":          {"a:sh#1 + a:sh#2? + a:sh#3 + a:sh#4", "a:sh#5 + a:sh#6"},
	} {
		var rec jobRecord
		for i, night := range nights {
			now := time.Date(2027, 3, 1+i, 3, 0, 0, 0, time.UTC)
			for j, call := range strings.Fields(night) {
				if now = now.Add(time.Second); call == "+" {
					now = now.Add(time.Hour)
					continue
				}
				name, command, _ := strings.Cut(strings.TrimRight(call, "!?"), ":")
				info, got := jobCaller{name: name, command: strings.Replace(command, "#", " ... (", 1), calledAt: now}, name+":"+command
				switch {
				case j == 0:
				case rec.isNameClash(info, now):
					got, rec.Rivals = got+"!", append(rec.Rivals, info.command)
				case rec.isUnexplainedChange(info):
					got += "?"
				}
				if rec.recordCaller(info, now); j == 0 {
					rec.Runs, rec.Rivals, rec.Period = append(rec.Runs, Run{By: name, Command: info.command, Began: now, Ended: now}), nil, 12*time.Hour
				}
				if got != call {
					t.Errorf("%s, night %d: got %s, want %s", about, i+1, got, call)
				}
			}
		}
	}
}
