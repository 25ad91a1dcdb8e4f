//go:build unix

package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// After TERM, a request that is under way has --timeout, however long it may wait by itself.
func TestPipeTermEndsRequests(t *testing.T) {
	t.Parallel()
	url := natstest.Start(t).URL()
	b := startPipe(t, url, "-i", "b")
	for pid, endInput := range map[string]bool{"open": false, "ended": true} {
		a := startPipe(t, url, "-i", pid, "--timeout", "2s")
		a.says(`{"op":"request","id":1,"to":"b","timeout_ms":9007199254740993}`)
		b.gets(fields{"type": "message", "from": pid})
		if endInput {
			a.in.Close()
			a.gets(fields{"type": "leaving"})
		}
		a.cmd.Process.Signal(syscall.SIGTERM)
		defer func() {
			if got := a.gets(fields{"type": "result", "id": 1}); !strings.Contains(fmt.Sprint(got["error"]), "--timeout") {
				t.Errorf("with its input %s the request ends with %v, want an error that names --timeout", pid, got)
			}
			a.gets(fields{"type": "left"})
		}()
	}
}
