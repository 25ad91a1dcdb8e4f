//go:build unix

package main

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestLockCommand(t *testing.T) {
	t.Parallel()
	url, done := natstest.Start(t).URL(), filepath.Join(t.TempDir(), "done")
	const announce = `echo "holds $FABRIC_LOCK_NAME, slot $FABRIC_LOCK_SLOT, token $FABRIC_LOCK_TOKEN."; `
	const line = "lock order/4711 --limit 2 --ttl 1m"
	first := startInShop(t, url, line, announce+"until [ -e '"+done+"' ]; do sleep 0.1; done; exit 7")
	token := first.prints(`holds order/4711, slot 1, token (\d+)\.`)[1]
	second := startInShop(t, url, line, announce+"exec sleep 100")
	second.prints("slot 2")
	for _, wait := range []string{"0s", "200ms"} {
		late := startInShop(t, url, line+" --wait "+wait, "exit 0")
		late.exits(exit.Timeout)
		late.prints("held by ")
	}
	third := startInShop(t, url, line, announce)
	natstest.Check(t, os.WriteFile(done, nil, 0o600))
	first.exits(7)
	if next := third.prints(`slot 1, token (\d+)\.`)[1]; must(strconv.ParseUint(next, 10, 64)) <= must(strconv.ParseUint(token, 10, 64)) {
		t.Errorf("the token after %s is %s", token, next)
	}
	third.exits(exit.OK)
	second.stop()
	startInShop(t, url, "lock order/4711 --wait 0s", "exit 0").exits(exit.OK)
	for _, bad := range []string{"lock x --limit 0", "lock x --limit 501", "lock x --wait -1s", "lock " + strings.Repeat("x", 513)} {
		startInShop(t, url, bad, "exit 0").exits(exit.Usage)
	}
}

// The holder loses its server. The command is stopped, together with the process that it has started.
func TestLostLockStopsTheCommand(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t)
	holder := startInShop(t, s.URL(), "lock x", `sleep 100 & echo "child $!."; wait`)
	child := holder.prints(`child (\d+)\.`)[1]
	s.Stop()
	holder.exits(exit.Lost)
	if cmdtest.Alive(child) {
		t.Errorf("process %s outlives the lock", child)
	}
}

// No member is there to notice that the holder was killed. A process that does not wait still gets the lock in the end.
func TestLockOfAKilledHolder(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	holder := startInShop(t, url, "lock x --ttl 3s", "echo started; exec sleep 100")
	holder.prints("started")
	holder.kill()
	until(t, "^0$", func() string { return strconv.Itoa(startInShop(t, url, "lock x --wait 0s", "exit 0").code()) })
}
