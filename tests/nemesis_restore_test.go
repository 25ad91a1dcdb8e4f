//go:build unix

package tests

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// restoreBackup backs up the cluster, lets the members work, and restores the backup while they
// keep running, as the manual describes. The leader reconnects after the others have closed the
// bucket, so the release of its term has an unknown outcome and relies on a record that is gone.
func (nm *nemesis) restoreBackup() (heal func()) {
	backup := nm.t.TempDir()
	backupOf := func(i int) string { return filepath.Join(backup, strconv.Itoa(i)) }
	nm.copyStores(backupOf, nm.c.StoreDir)
	nm.restartServers(0, 1, 2)
	nm.awaitTermOf(nm.processes())

	nm.copyStores(nm.c.StoreDir, backupOf)
	pid := nm.log.lastLeader()
	leader := nm.members[slices.IndexFunc(nm.members, func(m *nemesisMember) bool { return m.pid == pid })]
	reconnect := disturbProxies(leader.proxies, (*natstest.Proxy).Cut)

	return func() {
		nm.restartServers(0, 1, 2)
		time.Sleep(nemesisLease)
		reconnect()
		nm.awaitTermOf(nm.processes())
		nm.awaitLeadsAlone(leader)
	}
}

// copyStores stops all servers, and replaces the directory to of each by a copy of from.
func (nm *nemesis) copyStores(to, from func(server int) string) {
	for i := range 3 {
		nm.c.Stop(i)
	}
	for i := range 3 {
		natstest.Check(nm.t, os.RemoveAll(to(i)))
		natstest.Check(nm.t, os.CopyFS(to(i), os.DirFS(from(i))))
	}
}

// awaitLeadsAlone cuts off all other members until m leads. Otherwise they would hide that it cannot.
func (nm *nemesis) awaitLeadsAlone(m *nemesisMember) {
	others := slices.DeleteFunc(nm.memberProxies(), func(p *natstest.Proxy) bool { return slices.Contains(m.proxies, p) })
	heal := disturbProxies(others, (*natstest.Proxy).Cut)
	defer heal()
	nm.awaitTermOf([]string{m.process()})
}

// awaitTermOf waits until one of these processes begins a new term.
func (nm *nemesis) awaitTermOf(processes []string) {
	nm.t.Helper()
	since := sharedClock()
	nodetest.Until(nm.t, func() error {
		return nodetest.ErrorUnless(nm.log.beganTerm(processes, since), "none of %v has begun a term", processes)
	})
}
