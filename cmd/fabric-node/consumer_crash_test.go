//go:build unix

package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/consumer"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A pod is killed and returns under a new PID, and then that process is killed too. Of 46 messages,
// one fails, and 40 wait behind a postponed key.
func TestStatusAgreesWithConsumerShowAfterCrashes(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	ordersAt(t, s, slices.Concat(slices.Repeat([]string{"fine"}, 5), []string{"broken"}, slices.Repeat([]string{"later"}, 40))...)
	start := func(pid string) *proc {
		const script = `case $FABRIC_MESSAGE_KEY in broken) exit 3;; later) echo 1h >"$FABRIC_POSTPONE";; esac`
		return command(t, "consume", "ORDERS", "--group", "hooks", "--key-token", "2", "-k", "shop", "-s", s.URL(),
			"-i", pid, "--ttl", "5s", "--", "sh", "-c", script).start()
	}
	read := func(result any, args ...string) bool {
		_, out, _ := runCLI(t, append(args, "-k", "shop", "-s", s.URL(), "-o", "json", "--timeout", "1m")...)
		return json.Unmarshal([]byte(out), result) == nil
	}
	var lag consumer.ShowObject
	var f status.Fabric
	readBoth := func() bool {
		lag, f = consumer.ShowObject{}, status.Fabric{}
		return read(&lag, "consumer", "show", "hooks") && read(&f, "status") && len(f.Streams) == 1
	}

	// compareUntil compares the two commands until done reports true.
	compareUntil := func(what string, done func(status.Stream) bool) {
		t.Helper()
		for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
			if !readBoth() {
				t.Fatalf("before %s, a command has printed no result: %+v, %+v", what, lag, f)
			}
			got := f.Streams[0]
			if difference := backlogDifference(got, lag); difference != "" {
				t.Fatalf("before %s, %s:\n%+v\n%+v", what, difference, got, lag)
			}
			if len(f.Problems) == 0 {
				t.Fatalf("before %s, status has no problem, although a key is stuck: %+v", what, got)
			}
			if done(got) {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("waited %v for %s: %+v", patience, what, got)
			}
		}
	}

	first := start("hook-1")
	natstest.Eventually(t, "the stuck key to become a problem", func() bool {
		return readBoth() && lag.Behind == 41 && len(lag.Stuck) == 1 && lag.Stuck[0].Attempts >= 5 && len(f.Problems) > 0
	})

	first.kill()
	second := start("hook-2")
	compareUntil("the successor reports", func(got status.Stream) bool {
		tookOver := len(lag.Partitions) > 0 && lag.Partitions[0].PID == "hook-2"
		return tookOver && got.Members == 1 && got.Behind == 41 && !got.BehindAtMost
	})

	second.kill()
	compareUntil("the group has no members", func(got status.Stream) bool { return got.Members == 0 })
}

// backlogDifference says how status contradicts consumer show, or returns "". The report of a
// running member is an estimate, which can be too high until the member has read its messages.
func backlogDifference(got status.Stream, want consumer.ShowObject) string {
	mayBeHigher := got.BehindAtMost || got.Members > 0
	switch {
	case got.BehindUnknown, got.Behind < want.Behind, got.Behind > want.Behind && !mayBeHigher:
		return fmt.Sprintf("status has a backlog of %s, want %d", got.BacklogText(), want.Behind)
	case got.StuckKeys != len(want.Stuck):
		return fmt.Sprintf("status has %d stuck keys, want %d", got.StuckKeys, len(want.Stuck))
	case got.PostponedKeys != len(want.Postponed):
		return fmt.Sprintf("status has %d postponed keys, want %d", got.PostponedKeys, len(want.Postponed))
	}
	return ""
}
