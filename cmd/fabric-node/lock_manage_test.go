//go:build unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The lock is named like a verb. Its holder takes a moment to finish, and the waiter must not start before.
func TestLockListShowAndRevoke(t *testing.T) {
	t.Parallel()
	url, finished := natstest.Start(t).URL(), filepath.Join(t.TempDir(), "finished")
	run := func(line string, code int, patterns ...string) {
		t.Helper()
		p := command(t, strings.Fields(line+" -k shop -s "+url)...).start()
		p.exits(code)
		for _, pattern := range patterns {
			p.prints(pattern)
		}
	}
	holder := startInShop(t, url, "lock --pid holder --ttl 1m list", `trap "sleep 0.3; touch `+advice.Quote(finished)+`; exit 0" TERM; echo started; while :; do sleep 0.1; done`)
	holder.prints("started")
	waiter := startInShop(t, url, "lock list --pid waiter --ttl 1m", "test -e "+advice.Quote(finished))
	until(t, `waits +waiter`, func() string { return inShop(t, url)(exit.OK, "lock show list").out })
	host := natstest.Must(os.Hostname())(t)
	run("lock show list", exit.OK, `holds +holder +`+host)
	run("lock show list -o json", exit.OK, `"waiters": *\[\s*\{\s*"pid": *"waiter",\s*"since"`)
	run("lock list", exit.OK, `list +1/1 +holder +`+host+` +\d+s +1 `)
	run("lock revoke list", exit.OK, `holder no longer holds "list"`)
	holder.exits(exit.Lost)
	holder.prints("revoked by")
	waiter.exits(exit.OK)
	run("history list", exit.OK, `asked holder to release lock "list"`)
	run("lock revoke list", exit.NotFound, "nobody holds")
	run("lock show list", exit.OK, "is free")
	run("lock list -o json", exit.OK, `"locks": *\[\]`)
	for _, bad := range []string{"lock show", "lock list x", "lock revoke a b", "lock x"} {
		run(bad, exit.Usage)
	}
}
