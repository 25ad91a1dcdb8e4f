package random

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/tests/random/delay"
)

// reportedLines is how much of the log a report shows before the failure, and after it.
const reportedLines = 150

// failureStart matches the first line with which a check, the runtime or package testing fails.
var failureStart = regexp.MustCompile(`(?m)^(` + failurePrefix + `|panic: |fatal error: |WARNING: DATA RACE|--- FAIL).*`)

// reason returns the first line of the failure, and where that is in the log.
func (r childResult) reason() (line string, offset int) {
	match := failureStart.FindIndex(r.log)
	if match == nil {
		return r.err.Error(), len(r.log)
	}
	return string(r.log[match[0]:match[1]]), match[0]
}

// report describes a failure, and keeps the whole log in a file.
func (r childResult) report(t *testing.T) string {
	kept := natstest.Must(os.CreateTemp("", fmt.Sprintf("random-seed-%d-*.log", r.seed)))(t)
	defer kept.Close()
	natstest.Must(kept.Write(r.log))(t)

	reason, offset := r.reason()
	before := bytes.SplitAfter(r.log[:offset], []byte("\n"))
	after := bytes.SplitAfter(r.log[offset:], []byte("\n"))
	return fmt.Sprintf("seed %d: %s\nTo repeat it: %s\nThe whole log: %s\nThe plan: %v\nThe last operations:\n%s%s",
		r.seed, reason, repeatCommand(r.seed), kept.Name(), newPlan(r.seed),
		bytes.Join(before[max(len(before)-reportedLines, 0):], nil),
		bytes.Join(after[:min(len(after), reportedLines)], nil))
}

// repeatCommand runs the seed many times, because it does not fix the order of the goroutines.
func repeatCommand(seed uint64) string {
	command := "go test"
	if delay.Injected {
		command = "go run ./tests/random/withdelays"
	}
	if natstest.Race {
		command += " -race"
	}
	return fmt.Sprintf("FABRIC_TEST=gate %s ./tests/random -run TestRandom -count 50 -failfast -seeds %d", command, seed)
}
