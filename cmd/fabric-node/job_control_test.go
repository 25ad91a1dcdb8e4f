//go:build unix

package main

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestJobPauseAndResume(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	const crontab = "lead backup --label backup --once 1ns"
	startInShop(t, s.URL(), crontab, "true").exits(exit.OK)
	shop(exit.NotFound, "job pause bakcup").stderr("did you mean backup?")
	shop(exit.NotFound, "job resume bakcup").stderr("did you mean backup?")
	shop(exit.Usage, "job pause backup --for 0s").stderr("must be positive")
	shop(exit.Usage, "job pause backup --reason "+strings.Repeat("x", 257)).stderr("256 bytes")
	shop(exit.OK, "job resume backup").stderr("not paused")

	shop(exit.OK, "job pause backup --reason disks\x1b[31m").stdout("fabric-node job resume backup")
	for _, view := range []string{"job list", "job show backup"} {
		shop(exit.OK, view).stdout("disks").nowhere("\x1b")
	}
	shop(exit.OK, "status").stdout("paused")
	shop(exit.OK, crontab+" -- false").stderr("not running backup, which is paused", "disks").nowhere("\x1b")
	shop(exit.Failed, crontab+" --require-success -- false").stderr("fabric-node job resume backup")
	startInShop(t, s.URL(), "job run backup --label backup", "exit 7").exits(7)
	shop(exit.OK, "fabric prune --older-than 1ns --dry-run").nowhere("backup")
	shop(exit.OK, "job resume backup").stdout("resumed backup")
	startInShop(t, s.URL(), crontab, "exit 7").exits(7)

	shop(exit.OK, "job pause backup --for 3d -o ndjson").stdout(`"until":`)
	shop(exit.OK, "job delete backup --yes")
	startInShop(t, s.URL(), crontab, "exit 7").exits(7)
}

func TestJobRetries(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	const failsOnce = `grep -q dumped "$FABRIC_NOTE" || { echo dumped >"$FABRIC_NOTE"; exit 3; }`
	startInShop(t, s.URL(), "lead backup --once 1h --attempts 2 --backoff 10ms", failsOnce).exits(exit.OK)
	shop(exit.OK, "job show backup").stdout("exit code 3; retry after", " 1        0  ok")
	startInShop(t, s.URL(), "lead report --once 1h --attempts 2 --backoff 10ms", "exit 3").exits(3)

	// The invocation that failed succeeds with the retry of another host.
	a := startInShop(t, s.URL(), "lead sync -i a --label sync --once 1h --attempts 9 --backoff 1s --max-backoff 1s", "echo started; exit 3")
	a.prints("will be retried")
	startInShop(t, s.URL(), "lead sync -i b --label sync --once 1h --attempts 9", "true").exits(exit.OK)
	a.exits(exit.OK)
}

func TestCronSkipsOverlapsAndRetries(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	command(t, "cron", "-k", "shop", "-s", s.URL(), "--overlap", "skip", "--attempts", "2", "--backoff", "10ms", "@every 3s", "sync",
		"--", "sh", "-c", `grep -q slept "$FABRIC_NOTE" || { echo slept >"$FABRIC_NOTE"; sleep 3; exit 3; }`).start()
	untilPrinted(t, `exit code 3; retry after 0s\n.* skipped: .*\n.* 1 +0  ok`, "job", "show", "sync", "-k", "shop", "-s", s.URL())
}

func TestRetryFlagsAreChecked(t *testing.T) {
	t.Parallel()
	for flags, want := range map[string]string{
		"--attempts 2":                                         "add --once",
		"--once 1h --attempts 0":                               "at least 1",
		"--once 1h --backoff 1s":                               "need --attempts",
		"--once 1h --attempts 2 --backoff 0s":                  "greater than 0",
		"--once 1h --attempts 2 --backoff 2s --max-backoff 1s": "less than --backoff",
		"--once 1h --attempts 2 --stdin":                       "only once",
	} {
		expect(t, exit.Usage, strings.Fields("lead -k shop backup "+flags+" -- true")...).stderr(want)
	}
	expect(t, exit.Usage, "cron", "-k", "shop", "--overlap", "replace", "@daily", "backup", "--", "true").stderr("skip")
}

func TestJobRunRefusesInputForAScheduledJob(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	startInShop(t, url, "cron @yearly report", "true")
	untilPrinted(t, "@yearly", "job", "show", "report", "-k", "shop", "-s", url)
	inShop(t, url)(exit.Usage, "job run report --stdin").stderr("no input", "job run report --stdin -k shop")
}
