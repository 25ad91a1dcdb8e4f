//go:build unix

package web_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status/web"
)

// The page applies patches to the jobs and elections that it has, and keeps their order.
func TestPageAppliesPatches(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", Conn: c.s.Connect(), Lease: time.Minute}))(t)
	t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
	run := func(name string, result error) *election.Election {
		job := natstest.Must(election.New(node, election.Config{Name: name}))(t)
		job.Once(t.Context(), time.Second, func(context.Context, *election.Term) error { return result })
		return job
	}
	const jobs = "`(${[...document.querySelectorAll('#jobs tr > :first-child')].map(e => e.textContent)})`"

	run("b", nil)
	retired := run("c", nil)
	c.campaign(node, "billing")
	b := open(t, c.url)
	b.becomes(jobs, "(b,c)")
	b.until("#leaders", "billing")
	b.eval("{ const parse = JSON.parse; JSON.parse = text => { window.received += text; return parse(text) } }")

	run("a", nil)
	b.becomes(jobs, "(a,b,c)")
	natstest.Check(t, retired.Delete(t.Context()))
	b.becomes(jobs, "(a,b)")
	time.Sleep(time.Second) // until the job is due again
	run("b", errors.New("exit code 4"))
	b.until("#jobs tr:first-child", "bfailed")

	c.campaign(node, "audit")
	b.until("#leaders > :first-child", "audit")
	b.until("#leaders > :last-child", "billing")
	b.becomes("window.received", `"jobs":[]`) // an update has omitted the unchanged jobs
	b.checkConsole()
}
