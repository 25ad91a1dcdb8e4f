//go:build unix

package tests

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// leadEnv makes the test binary run as the command of `fabric-node lead`. The command appends to a file in
// the directory that the variable names.
const leadEnv = "NATSFABRIC_LEAD_CHILD"

func init() { nodetest.AsChild(leadEnv, runLeadChild) }

// A leaderWrite is one attempt of a leader's command to write to the fenced resource, whether or not the
// fence accepted it.
type leaderWrite struct {
	token      uint64
	at         int64 // on the clock that all processes share
	supervisor int   // the supervisor's process ID
	pid        int   // the command's process ID
	admitted   bool
}

// runLeadChild writes as often as it can until it is killed. Each write checks the fence, which is a file
// that holds the highest token. Like a row of a database, the file is locked while the token is checked and
// the write is made.
func runLeadChild(dir string) error {
	token := must(strconv.ParseUint(os.Getenv("FABRIC_LEADER_TOKEN"), 10, 64))
	fence := must(os.OpenFile(filepath.Join(dir, "fence"), os.O_CREATE|os.O_RDWR, 0o600))
	writes := must(os.OpenFile(filepath.Join(dir, "writes"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	for tick := time.NewTicker(5 * time.Millisecond); ; <-tick.C {
		if err := writeFenced(fence, writes, token); err != nil {
			return err
		}
	}
}

func writeFenced(fence, writes *os.File, token uint64) error {
	began := sharedClock() // before the check: of this moment the leadership was claimed
	if err := syscall.Flock(int(fence.Fd()), syscall.LOCK_EX); err != nil {
		return err
	}
	defer syscall.Flock(int(fence.Fd()), syscall.LOCK_UN)
	var text [20]byte
	n, _ := fence.ReadAt(text[:], 0) // empty at first
	highest, _ := strconv.ParseUint(string(bytes.TrimSpace(text[:n])), 10, 64)
	admitted := token >= highest
	if token > highest {
		if _, err := fence.WriteAt(fmt.Appendf(nil, "%020d", token), 0); err != nil {
			return err
		}
	}
	_, err := fmt.Fprintf(writes, "%d %d %d %d %t\n", token, began, os.Getppid(), os.Getpid(), admitted)
	return err
}

// readLeaderWrites returns the complete lines that have been written so far.
func readLeaderWrites(t *testing.T, dir string) (writes []leaderWrite) {
	text, err := os.ReadFile(filepath.Join(dir, "writes"))
	if !os.IsNotExist(err) {
		natstest.Check(t, err)
	}
	for line := range bytes.Lines(text) {
		var a leaderWrite
		if !bytes.HasSuffix(line, []byte("\n")) {
			break
		}
		if _, err := fmt.Sscan(string(line), &a.token, &a.at, &a.supervisor, &a.pid, &a.admitted); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		writes = append(writes, a)
	}
	return writes
}

// checkLeaderWrites returns the number of leaders, the number of writes that the fence refused, and the
// violations. One violation is a write that was accepted after a write with a higher token. The other is
// two leaders whose writes alternate, unless gap says that the test has paused leaders on purpose.
func checkLeaderWrites(writes []leaderWrite, gap bool) (leaders, refused int, wrong []string) {
	type interval struct{ first, last leaderWrite }
	spans := map[uint64]*interval{}
	var order []uint64
	highest := uint64(0)
	for _, a := range writes {
		if !a.admitted {
			refused++
		} else if a.token < highest {
			wrong = append(wrong, fmt.Sprintf("%+v was admitted after token %d", a, highest))
		}
		highest = max(highest, a.token)
		if s := spans[a.token]; s == nil {
			spans[a.token] = &interval{a, a}
			order = append(order, a.token)
		} else {
			s.last = a
			if s.first.supervisor != a.supervisor && a.supervisor != 1 {
				wrong = append(wrong, fmt.Sprintf("token %d is of %d and of %d", a.token, s.first.supervisor, a.supervisor))
			}
		}
	}
	var before *interval
	for _, token := range order {
		s := spans[token]
		if before != nil && s.first.token < before.first.token && s.first.admitted {
			wrong = append(wrong, fmt.Sprintf("token %d after %d", token, before.first.token))
		}
		if before != nil && !gap && s.first.at < before.last.at {
			wrong = append(wrong, fmt.Sprintf("two leaders write at once for %v: %+v and %+v",
				time.Duration(before.last.at-s.first.at), before.last, s.first))
		}
		if before == nil || s.last.at > before.last.at {
			before = s
		}
	}
	if refused > 0 && !gap {
		wrong = append(wrong, fmt.Sprintf("%d writes had to be refused by the fence", refused))
	}
	return len(order), refused, wrong
}

func TestCheckLeaderWritesRejectsBadHistories(t *testing.T) {
	good := []leaderWrite{{1, 10, 100, 200, true}, {1, 20, 100, 200, true}, {5, 30, 101, 201, true}, {5, 40, 101, 201, true}}
	if leaders, refused, wrong := checkLeaderWrites(good, false); leaders != 2 || refused != 0 || wrong != nil {
		t.Errorf("a good run: %d leaders, %d refused, %v", leaders, refused, wrong)
	}
	late := append(slices.Clone(good), leaderWrite{1, 35, 100, 200, false})
	if leaders, refused, wrong := checkLeaderWrites(late, true); leaders != 2 || refused != 1 || wrong != nil {
		t.Errorf("a refused write of a paused leader: %d leaders, %d refused, %v", leaders, refused, wrong)
	}
	for name, c := range map[string]struct {
		a   leaderWrite
		gap bool
	}{
		"refused, without a gap":      {leaderWrite{1, 20, 100, 200, false}, false},
		"begun before the last write": {leaderWrite{6, 39, 102, 202, true}, false},
		"an old token is admitted":    {leaderWrite{1, 50, 100, 200, true}, true},
		"two processes of one token":  {leaderWrite{5, 50, 102, 202, true}, true},
		"a token that falls":          {leaderWrite{3, 50, 102, 202, true}, true},
	} {
		if _, _, wrong := checkLeaderWrites(append(slices.Clone(good), c.a), c.gap); wrong == nil {
			t.Errorf("%s: passed", name)
		}
	}
}
