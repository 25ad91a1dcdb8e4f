//go:build unix

package web_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/status/web"
)

// rewind moves the slider to an offset from the present.
func (b *browser) rewind(back time.Duration) {
	b.t.Helper()
	b.eval(fmt.Sprintf("{ const e = document.querySelector('.then'); e.value = %d; e.dispatchEvent(new Event('input')) }", -int(back.Seconds())))
}

// lacks checks that the visible text of the page has none of parts.
func (b *browser) lacks(parts ...string) {
	b.t.Helper()
	text := b.eval("document.body.innerText")
	for _, part := range parts {
		if strings.Contains(text, part) {
			b.t.Errorf("the page shows %q, want it absent:\n%s", part, text)
		}
	}
}

// showsNoMoment checks that the page has no totals, leaders or members.
func (b *browser) showsNoMoment() {
	b.t.Helper()
	if got := b.eval("['sums', 'leaders', 'groups', 'rows'].map(id => document.getElementById(id).textContent).join('')"); got != "" {
		b.t.Errorf("the page shows %q, want nothing of any moment", got)
	}
}

// withGate returns the URL of a proxy for the page at target, which holds back the requests for a
// path until release is called.
func withGate(t *testing.T, target, path string) (_ string, release func()) {
	gate, release := context.WithCancel(t.Context())
	proxy := httputil.NewSingleHostReverseProxy(natstest.Must(url.Parse(target))(t))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == path {
			<-gate.Done()
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server.URL + "/", release
}

// The page gets histories of all lengths from the test, through its own event source.
func TestPageReturnsToTheLiveView(t *testing.T) {
	natstest.Slow(t)
	b := open(t, newTestFabric(t, web.Config{}, "a").url)
	b.until("#headline", "All is well")
	const capture = "EventSource = class extends EventSource { constructor(url) { super(url); window.source = this } }"
	b.call("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": capture}, nil)
	b.call("Page.reload", nil, nil)
	b.becomes("String(Boolean(window.source))", "true")
	b.until("#log", "a joined")

	for minutes := 6; minutes < 60; minutes++ {
		from := time.Now().Add(30*time.Second - time.Duration(minutes)*time.Minute).Format(time.RFC3339)
		history := fmt.Sprintf(`{"from":%q,"recorded":true,"events":[]}`, from)
		b.eval(fmt.Sprintf("source.dispatchEvent(new MessageEvent('past', { data: %q }))", history))
		b.until("#reach", fmt.Sprintf("Last %d minutes", minutes))

		b.eval("document.querySelector('.then').focus()")
		b.press("ArrowLeft", 37)
		b.until("#beat", "not live")
		b.press("End", 35)
		if got := b.eval("document.querySelector('.then').value"); got != "0" {
			t.Fatalf("with a history of %d minutes, the slider ends at %s, want 0", minutes, got)
		}
		b.until("#beat", "live, ")
	}
}

func TestPageShowsNoOtherMomentInThePast(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	c.campaign(c.join("first"), "payments-reconciler-eu")
	gated, release := withGate(t, c.url, "/status.json")
	b := open(t, gated)
	b.until("#leaders", "first")
	time.Sleep(2 * time.Second) // the slider has steps of a second
	before := time.Now()
	time.Sleep(2 * time.Second)

	// The leader is selected when it crashes.
	b.eval("document.querySelector('#rows button').click()")
	b.becomes("document.body.className", "chosen")
	second := c.join("second")
	c.campaign(second, "payments-reconciler-eu")
	c.conns["first"].Close()
	b.until("#leaders", "second")
	b.until("#rows .gone", "first")
	b.becomes("String(document.body.classList.contains('chosen'))", "false")
	b.setViewport(1280, 800, "light")
	if got := b.eval("[...document.querySelectorAll('#leaders span, #timeline > span')].some(e => e.scrollWidth > e.clientWidth)"); got != "false" {
		t.Error("the election's name is cut off")
	}

	job := natstest.Must(election.New(second, election.Config{Name: "backup"}))(t)
	_, _ = job.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return errors.New("exit code 4") })
	b.until("#jobs", "failed")

	// While the moment is loading, and when NATS is unreachable, nothing is known of it.
	c.link.Cut()
	b.until("#headline", "has not reached NATS")
	b.pictures("outage")
	b.rewind(time.Since(before))
	b.until("#headline", "Loading ")
	b.showsNoMoment()
	release()
	b.until("#headline", "cannot be read now")
	b.showsNoMoment()
	b.until("#problems", "Now: The dashboard’s server has not reached NATS")
	b.pictures("past-in-an-outage")

	// It appears by itself, and the page still tells of the present.
	c.link.Heal()
	b.until("#headline", "As it was at ")
	b.until("#leaders", "first")
	b.until("#problems", "Cannot show the jobs, consumer groups, locks, shared values and mail")
	b.until("#problems", "Now: ")
	b.becomes(`String(/^\(\d\) shop/.test(document.title))`, "true")
	if got := b.eval("document.getElementById('jobs').textContent"); got != "" {
		t.Errorf("the past has the jobs %q, want none", got)
	}
	b.pictures("past")

	// The fabric did not exist four minutes ago.
	b.rewind(4 * time.Minute)
	b.until("#headline", "No history for ")
	b.showsNoMoment()
	if hint := b.until("#hint", "at "); strings.Contains(hint, "no leader") {
		t.Errorf("the timeline says %q of an election that did not exist", hint)
	}
	b.eval("document.getElementById('back').click()")
	b.until("#leaders", "second")
}

func TestPageBeforeTheFirstMember(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	b := open(t, c.url)

	b.until("#headline", "No member has ever joined shop/production")
	b.becomes("String(document.getElementById('find').offsetHeight > 0)", "true")
	b.lacks("no recorder")
	b.pictures("empty")

	job := natstest.Must(election.New(c.join("a"), election.Config{Name: "backup"}))(t)
	natstest.Must(job.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return nil }))(t)
	b.until("#jobs", "succeeded")
	b.until("#log", "backup") // only the recorder knows of runs
	b.lacks("no recorder")
	b.checkConsole()
}

// A snapshot lists only 20 locks.
func TestPageDeniesNoLock(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: "a", Conn: c.s.Connect(), Lease: time.Minute}))(t)
	t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
	locker := natstest.Must(lock.New(node, lock.Config{}))(t)
	for i := range 26 {
		held := natstest.Must(locker.Acquire(t.Context(), fmt.Sprintf("order/%02d", i)))(t)
		t.Cleanup(func() { held.Release(context.WithoutCancel(t.Context())) })
	}
	gated, release := withGate(t, c.url, "/locks.json")
	b := open(t, gated)
	b.until("#lock-totals", "26 in use")
	c.link.Cut()
	b.until("#headline", "has not reached NATS")

	b.search("order/25")
	b.until("#locks", "Loading the other locks")
	b.lacks("Nothing matches")
	release()
	b.until("#locks", "The other locks cannot be read now")
	b.lacks("Nothing matches")

	c.link.Heal()
	b.until("#locks", "order/25")
	b.search("order/26")
	b.becomes("document.body.innerText", "Nothing matches the search.")
}

// The page has looked for a recorder before the fabric was created.
func TestHistoryAppearsWithTheFirstMember(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	c := newTestFabric(t, web.Config{})
	ctx := natstest.Within(t, waitTimeout)
	request := natstest.Must(http.NewRequestWithContext(ctx, http.MethodGet, c.url+"events", nil))(t)
	response := natstest.Must(http.DefaultClient.Do(request))(t)
	defer response.Body.Close()
	events := bufio.NewScanner(response.Body)
	await := func(part string) {
		t.Helper()
		for events.Scan() {
			if strings.Contains(events.Text(), part) {
				return
			}
		}
		t.Fatalf("no event has %s: %v", part, events.Err())
	}

	await(`"recorded":false`)
	c.join("a")
	await(`"recorded":true`)
}

func TestPastSnapshotNamesWhatIsNotRecorded(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	c := newTestFabric(t, web.Config{}, "a")
	c.fetch(http.MethodGet, "status.json", "") // so that the page has a snapshot, whatever the recorder has stored

	// The history is created in the background, and has nothing about the time before that.
	fetchPast := func(path string) (text string) {
		natstest.Eventually(t, "the past "+path, func() bool {
			var code int
			code, _, text = c.fetch(http.MethodGet, path+"?at="+time.Now().UTC().Format(time.RFC3339Nano), "")
			return code == http.StatusOK
		})
		return text
	}

	var f status.Fabric
	natstest.Check(t, json.Unmarshal([]byte(fetchPast("status.json")), &f))
	if !slices.ContainsFunc(f.Unread, func(u status.Unread) bool { return u.Part == "locks" }) {
		t.Errorf("Unread = %v, want the locks among them", f.Unread)
	}
	if text := fetchPast("status.txt"); !strings.Contains(text, "cannot show the locks") {
		t.Errorf("status.txt is %q, want it to name the locks", text)
	}
}
