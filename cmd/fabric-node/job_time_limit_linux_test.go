package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The guide's time limit must end any job, including one that ignores SIGALRM, as Go programs do,
// and one that hangs in its handler of SIGTERM.
func TestTimeLimitOfTheGuideEndsAJob(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	guide := natstest.Must(os.ReadFile(filepath.Join("..", "..", "docs", "jobs.md")))(t)
	recipe := regexp.MustCompile("time limit with `-- (.*) /opt/backup.sh`").FindSubmatch(guide)
	if recipe == nil {
		t.Fatal("docs/jobs.md has no recipe for a time limit")
	}
	limit := strings.NewReplacer("6h", "0.5s", "1m", "0.1s").Replace(string(recipe[1]))

	args := strings.Fields("lead backup --once 1h -s " + natstest.Start(t).URL() + " -- " + limit)
	args = append(args, "sh", "-c", `trap "" ALRM TERM; sleep 600`)
	command(t, args...).start().exits(137) // killed by SIGKILL
}
