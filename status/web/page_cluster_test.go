//go:build unix

package web_test

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/status/web"
)

func TestPageThroughALostMajority(t *testing.T) {
	natstest.Slow(t)
	const lease = 5 * time.Second // a shorter one could expire during an election among the servers
	servers := natstest.StartCluster(t, 3)
	join := func(cfg fabric.Config) *fabric.Node {
		cfg.Cluster, cfg.URL = "shop", servers.URL()
		node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
		t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
		return node
	}
	c := &testFabric{t: t}
	for _, pid := range []fabric.PID{"web-1", "web-2", "web-3"} {
		c.campaign(join(fabric.Config{PID: pid, Lease: lease}), "billing")
	}
	page := natstest.Must(web.New(t.Context(), web.Config{Fabric: status.Config{Node: join(fabric.Config{Passive: true})}}))(t)
	server := httptest.NewServer(page)
	t.Cleanup(server.Close)
	t.Cleanup(page.Close)
	b := open(t, server.URL)
	b.until("#sums", "members3leaders elected1 of 1")
	b.until("#headline", "All is well")
	b.until("#log", "leads billing")

	// The page names the cause, and no longer passes its last snapshot off as live.
	servers.Stop(1)
	servers.Stop(2)
	stopped := time.Now()
	b.until("#headline", "NATS has no quorum")
	b.until("#problems", "Start the servers that are down")
	b.until("#beat", "as of ")
	b.becomes("document.title", "(offline) shop")
	b.pictures("no-majority")
	time.Sleep(time.Until(stopped.Add(3 * lease)))
	duringOutage := stopped.Add(2 * lease)

	// The page recovers without a reload.
	servers.Start(1)
	servers.Start(2)
	b.until("#headline", "All is well")
	b.until("#beat", "live, ")
	b.until("#sums", "members3leaders elected1 of 1")

	// The history has the outage, and blames no disk. After a server's restart, the recorder can
	// need more than one timeout to catch up.
	const lapse = "had no lease for"
	for range 2 * time.Minute / time.Second {
		b.eval("document.querySelector('#log button[aria-expanded=false]')?.click()")
		if strings.Contains(b.eval("document.getElementById('log').textContent"), lapse) {
			break
		}
		time.Sleep(time.Second)
	}
	b.until("#log", lapse)
	b.until("#log", "billing has no leader")
	b.pictures("majority-regained")
	b.lacks("full disk")

	b.rewind(time.Since(duringOutage))
	b.until("#headline", "As it was at ")
	// If the surviving server has dated the leader's release within the outage, that release looks
	// like a resignation, and the election is idle.
	b.until("#leaders", "billing")
	b.becomes("document.querySelector('#leaders').textContent.replace('idle', 'no leader')", "billingno leader")
	b.pictures("no-majority-in-the-past")
	b.checkConsole()
}
