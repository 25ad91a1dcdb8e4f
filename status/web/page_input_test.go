//go:build unix

package web_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status/web"
)

// joinSteadily joins a member whose lease survives a busy machine.
func (c *testFabric) joinSteadily(pid fabric.PID) *fabric.Node {
	c.t.Helper()
	c.conns[pid] = c.s.Connect()
	node := natstest.Must(fabric.Join(c.t.Context(), fabric.Config{Cluster: "shop", PID: pid, Conn: c.conns[pid], Lease: time.Minute}))(c.t)
	c.t.Cleanup(func() { node.Leave(context.WithoutCancel(c.t.Context())) })
	return node
}

// A hidden tab gets no updates. A headless browser hides none, so the test imitates that.
func TestPageInAHiddenTabClaimsNothing(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	c.joinSteadily("a")
	b := open(t, c.url)
	b.until("#headline", "All is well")
	const setHidden = "Object.defineProperty(document, 'hidden', { value: %v, configurable: true }); document.dispatchEvent(new Event('visibilitychange'))"
	const tab = "document.title + ' ' + document.getElementById('icon').href.match(/%23(\\w+)/)[1]"

	b.eval(fmt.Sprintf(setHidden, true))
	if got, want := b.eval(tab), "(paused) shop 888"; got != want {
		t.Errorf("the hidden tab's title and color are %q, want %q", got, want)
	}

	b.eval(fmt.Sprintf(setHidden, false))
	b.becomes("'^' + "+tab, "^shop 16a06a")
}

func TestPageExpandsTheLog(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	node := c.joinSteadily("a")
	b := open(t, c.url)
	b.until("#log", "a joined")
	for i := range 12 {
		c.campaign(node, fmt.Sprint("election-", i))
	}
	b.until("#log", "Show 5 earlier events")
	b.lacks("a joined")

	b.eval("document.querySelector('#log button').click()")
	b.until("#log", "a joined")
	b.eval("document.querySelector('#log button').click()")
	b.until("#log", "Show 5 earlier events")
}

func TestPageStaysInThePastWhenASearchIsCleared(t *testing.T) {
	natstest.Slow(t)
	b := open(t, newTestFabric(t, web.Config{}, "a").url)
	b.until("#log", "a joined")
	b.rewind(time.Minute)
	b.until("#beat", "not live")
	b.search("a")
	b.eval("document.getElementById('find').focus()")

	b.press("Escape", 27)
	if got := b.eval("[document.getElementById('find').value, document.querySelector('.then').value].join()"); got != ",-60" {
		t.Errorf("the search and the slider are %q, want an empty search at -60", got)
	}

	b.press("Escape", 27)
	b.until("#beat", "live, ")
}

func TestPageGivesUpOnAFrozenServer(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := newTestFabric(t, web.Config{})
	c.joinSteadily("a")
	gated, release := withGate(t, c.url, "/status.json")
	b := open(t, gated)
	b.until("#log", "a joined")
	time.Sleep(3 * time.Second) // the slider has steps of a second

	b.rewind(time.Second)
	b.until("#problems", "The dashboard’s server does not respond")
	release()
	b.until("#headline", "As it was at ")
}

func TestPageShowsAFailedLeadersLease(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	standby := c.joinSteadily("standby")
	c.campaign(c.joinSteadily("first"), "billing")
	b := open(t, c.url)
	b.until("#leaders", "billingfirst")
	c.campaign(standby, "billing")

	c.conns["first"].Close()
	natstest.Eventually(t, "a request to find no responder, which reveals the failure", func() bool {
		standby.Request(natstest.Within(t, time.Second), "first", nil)
		return strings.Contains(b.eval("document.getElementById('headline').textContent"), "first failed")
	})
	b.until("#leaders", "first failed; its lease ends in ")
	b.until("#sums", "leaders elected0 of 1")
	b.until("#log", "billing has no leader")
	b.pictures("failed-leader")
	b.checkConsole()
}

// Names that differ only at their end must stay distinct, and must not squeeze other columns.
func TestPageWrapsLongNamesOnAPhone(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	node := c.joinSteadily("notification-service-7d9f8c6b5d-x2k4a")
	c.campaign(node, "payments-reconciler-eu")
	natstest.Must(balance.Join(t.Context(), node, balance.Config{Mode: balance.Overlap, Group: "thumbnails", Workers: 4}))(t)
	locker := natstest.Must(lock.New(node, lock.Config{}))(t)
	for i := range 2 {
		held := natstest.Must(locker.Acquire(t.Context(), fmt.Sprint(strings.Repeat("customers/eu/", 4), i)))(t)
		t.Cleanup(func() { held.Release(context.WithoutCancel(t.Context())) })
	}
	b := open(t, c.url)
	b.until("#lock-totals", "2 in use")
	b.until("#rows", "thumbnails")
	b.until("#rows", "payments")
	b.pictures("long-names")

	b.setViewport(390, 800, "light")
	if got := b.eval("[...document.querySelectorAll('.lock')].filter(e => e.scrollWidth > e.clientWidth).length"); got != "0" {
		t.Errorf("%s names of locks are cut off, want none", got)
	}
	const linesOfGroup = `{ const r = new Range, text = document.querySelector('.holds span').firstChild
		r.setStart(text, 0); r.setEnd(text, 'thumbnails'.length); r.getClientRects().length }`
	if got := b.eval(linesOfGroup); got != "1" {
		t.Errorf("the name of the group takes %s lines, want 1", got)
	}
}
