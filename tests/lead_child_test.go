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
)

// leadEnv has the test binary be the command of a `fabric-node lead`: what it does is
// append to a file in the directory that it names.
const leadEnv = "NATSFABRIC_LEAD_CHILD"

func init() { asChild(leadEnv, runLeadChild) }

// A leaderWrite is one line that a command wrote while its supervisor led, or would have if
// the fence had let it.
type leaderWrite struct {
	token      uint64
	at         int64 // on the clock that all processes share
	supervisor int   // its process
	pid        int   // of the command
	admitted   bool
}

// runLeadChild acts as often as it can until it is killed. Each act asks the fence,
// which is a file as a row of a database is: the highest token, read and written
// under a lock together with the act itself.
func runLeadChild(dir string) error {
	token := must(strconv.ParseUint(os.Getenv("FABRIC_LEADER_TOKEN"), 10, 64))
	fence := must(os.OpenFile(filepath.Join(dir, "fence"), os.O_CREATE|os.O_RDWR, 0o600))
	acts := must(os.OpenFile(filepath.Join(dir, "acts"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	for tick := time.NewTicker(5 * time.Millisecond); ; <-tick.C {
		if err := writeFenced(fence, acts, token); err != nil {
			return err
		}
	}
}

func writeFenced(fence, acts *os.File, token uint64) error {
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
	_, err := fmt.Fprintf(acts, "%d %d %d %d %t\n", token, began, os.Getppid(), os.Getpid(), admitted)
	return err
}

// readLeaderWrites reads what was written so far, whole lines only.
func readLeaderWrites(t *testing.T, dir string) (acts []leaderWrite) {
	text, err := os.ReadFile(filepath.Join(dir, "acts"))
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
		acts = append(acts, a)
	}
	return acts
}

// checkLeaderWrites returns how many leaders there were and how many acts the fence refused, and
// what is wrong: an act that was admitted after one with a higher token, or, unless the
// gap between check and effect was made on purpose, two leaders that act in turn.
func checkLeaderWrites(acts []leaderWrite, gap bool) (leaders, refused int, wrong []string) {
	type interval struct{ first, last leaderWrite }
	spans := map[uint64]*interval{}
	var order []uint64
	highest := uint64(0)
	for _, a := range acts {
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
			wrong = append(wrong, fmt.Sprintf("two act at once for %v: %+v and %+v",
				time.Duration(before.last.at-s.first.at), before.last, s.first))
		}
		if before == nil || s.last.at > before.last.at {
			before = s
		}
	}
	if refused > 0 && !gap {
		wrong = append(wrong, fmt.Sprintf("%d acts were for the fence to refuse", refused))
	}
	return len(order), refused, wrong
}

func TestCheckActsFindsWhatIsPlanted(t *testing.T) {
	good := []leaderWrite{{1, 10, 100, 200, true}, {1, 20, 100, 200, true}, {5, 30, 101, 201, true}, {5, 40, 101, 201, true}}
	if leaders, refused, wrong := checkLeaderWrites(good, false); leaders != 2 || refused != 0 || wrong != nil {
		t.Errorf("a good run: %d leaders, %d refused, %v", leaders, refused, wrong)
	}
	late := append(slices.Clone(good), leaderWrite{1, 35, 100, 200, false})
	if leaders, refused, wrong := checkLeaderWrites(late, true); leaders != 2 || refused != 1 || wrong != nil {
		t.Errorf("an act in the gap that was refused: %d leaders, %d refused, %v", leaders, refused, wrong)
	}
	for name, c := range map[string]struct {
		a   leaderWrite
		gap bool
	}{
		"refused, without a gap":     {leaderWrite{1, 20, 100, 200, false}, false},
		"begun before the last act":  {leaderWrite{6, 39, 102, 202, true}, false},
		"an old token is admitted":   {leaderWrite{1, 50, 100, 200, true}, true},
		"two processes of one token": {leaderWrite{5, 50, 102, 202, true}, true},
		"a token that falls":         {leaderWrite{3, 50, 102, 202, true}, true},
	} {
		if _, _, wrong := checkLeaderWrites(append(slices.Clone(good), c.a), c.gap); wrong == nil {
			t.Errorf("%s: passed", name)
		}
	}
}
