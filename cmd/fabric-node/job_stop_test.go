//go:build unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The first attempt has a checkpoint, and empties its file as a shell does before it writes the
// next. It exits with 0 at SIGTERM.
func TestScriptIsResumedAtItsLastCheckpoint(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	const job = "lead export --label export --once 1h --attempts 2 --backoff 10ms"
	const begin = `[ -s "$FABRIC_NOTE" ] || { echo row-7 >"$FABRIC_NOTE"; exit 3; }
		trap 'exit 0' TERM; : >"$FABRIC_NOTE"; echo emptied; `
	const waits = `while :; do sleep 0.05; done`

	for name, tt := range map[string]struct {
		rest string
		stop func(first *proc, url string)
		want string
	}{
		"a shutdown":         {rest: waits, stop: func(first *proc, _ string) { first.Process.Signal(syscall.SIGTERM) }, want: "<row-7>"},
		"a handover":         {rest: waits, stop: func(_ *proc, url string) { inShop(t, url)(exit.OK, "election resign export") }, want: "<row-7>"},
		"a kill":             {rest: `kill -9 $$`, stop: func(*proc, string) {}, want: "<row-7>"},
		"it fails by itself": {rest: `exit 4`, stop: func(*proc, string) {}, want: "<>"},
		"it fails with 255":  {rest: `exit 255`, stop: func(*proc, string) {}, want: "<>"},
	} {
		t.Run(name, func(t *testing.T) {
			url := natstest.Start(t).URL()
			first := startInShop(t, url, job, begin+tt.rest)
			first.prints("emptied")

			tt.stop(first, url)

			next := startInShop(t, url, "job run export --label export", `echo "<$(cat "$FABRIC_NOTE")>"`)
			next.prints(tt.want)
			next.exits(exit.OK)
		})
	}
}

// A script fails because NATS has restarted. Its host is the only one.
func TestScriptIsResumedAfterAServerRestart(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	restarted := filepath.Join(t.TempDir(), "restarted")
	exists := "[ -e " + advice.Quote(restarted) + " ]"
	host := startInShop(t, s.URL(), "lead invoices --once 1h", exists+` && exit 0; echo started; until `+exists+`; do sleep 0.05; done; exit 3`)
	host.prints("started")

	s.Restart()
	natstest.Check(t, os.WriteFile(restarted, nil, 0o600))

	host.exits(exit.OK)
	inShop(t, s.URL())(exit.OK, "job list").stdout(" ok")
}

// A wrapper has a pipe without data, and no --stdin.
func TestEmptyPipeIsNotPassedOn(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	for name, tt := range map[string]struct {
		closed  bool
		program string
		want    int
	}{
		"an open pipe cannot be read":          {program: "cat", want: 1},
		"an open pipe does not affect others":  {program: "true", want: exit.OK},
		"a closed pipe is the end of an input": {closed: true, program: "cat", want: exit.OK},
		"a shell would miss its script":        {program: "/bin/sh -e", want: exit.Usage},
		"so would one with arguments":          {program: "sh -s web-1", want: exit.Usage},
		"a shell has its command":              {program: "sh -c true", want: exit.OK},
	} {
		t.Run(name, func(t *testing.T) {
			r, w, err := os.Pipe()
			natstest.Check(t, err)
			defer r.Close()
			defer w.Close()
			if tt.closed {
				w.Close()
			}

			wrapper := command(t, strings.Fields("lock -k shop -s "+url+" deploy -- "+tt.program)...)
			wrapper.Stdin = r
			wrapper.start().exits(tt.want)
		})
	}
}
