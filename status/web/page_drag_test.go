//go:build unix

package web_test

import (
	"context"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status/web"
)

// number returns the value of a numeric expression, after the page has drawn what is pending.
func (b *browser) number(script string) float64 {
	b.t.Helper()
	b.eval("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
	return natstest.Must(strconv.ParseFloat(b.eval(script), 64))(b.t)
}

// mouse presses, moves or releases the left button.
func (b *browser) mouse(kind string, x, y float64) {
	b.t.Helper()
	b.call("Input.dispatchMouseEvent", map[string]any{"type": kind, "x": x, "y": y, "button": "left", "buttons": 1, "clickCount": 1}, nil)
}

// seesText reports whether a text is in the window, and nothing covers it.
func (b *browser) seesText(pattern string) bool {
	b.t.Helper()
	return b.eval(fmt.Sprintf(`[...document.querySelectorAll('b, h1, button')].filter(e => /%s/.test(e.textContent)).some(e => {
		const r = e.getBoundingClientRect()
		return e.contains(document.elementFromPoint(r.left + r.width / 2, r.top + r.height / 2))
	})`, pattern)) == "true"
}

// checkSaysPast checks that the window says that it shows the past, wherever the page is scrolled to.
func (b *browser) checkSaysPast(when string) {
	b.t.Helper()
	before := b.number("scrollY")
	for _, y := range []float64{before, 0, 300, 1e6, before} {
		b.eval(fmt.Sprintf("scrollTo(0, %f)", y))
		if !b.seesText(`the past: \d\d:\d\d:\d\d|As it was at`) {
			b.t.Errorf("%s, scrolled to %.0f, the window does not say that it shows the past", when, y)
		}
		if !b.seesText("Back to now") {
			b.t.Errorf("%s, scrolled to %.0f, the window has no way back", when, y)
		}
	}
}

// The past has no jobs, so the page above the timeline shrinks while the user drags the marker.
func TestPageAlwaysSaysThatItShowsThePast(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	node := c.joinSteadily("a")
	c.campaign(node, "billing")
	for i := range 12 {
		job := natstest.Must(election.New(node, election.Config{Name: fmt.Sprint("export-", i)}))(t)
		natstest.Must(job.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return nil }))(t)
	}
	b := open(t, c.url)
	b.until("#jobs", "export-11")
	time.Sleep(5 * time.Second) // the marker must find a moment at which the fabric existed

	const slider = "document.querySelector('.then').getBoundingClientRect()"
	for _, width := range []int{1280, 390} {
		b.setViewport(width, 800, "light")
		b.eval("document.querySelector('.then').scrollIntoView({ block: 'center' })")
		left, right, top := b.number(slider+".left")+12, b.number(slider+".right")-12, b.number(slider+".top")
		y := top + 10
		check := func(when, headline string) {
			t.Helper()
			b.until("#headline", headline)
			when = fmt.Sprintf("at %d pixels, %s", width, when)
			if got := b.number(slider + ".top"); math.Abs(got-top) > 2 {
				t.Errorf("%s, the marker is at %.0f, want %.0f", when, got, top)
			}
			b.checkSaysPast(when)
		}

		b.mouse("mousePressed", right, y)
		b.mouse("mouseMoved", left+20, y)
		check("before the history", "No history for")
		recent := right - (right-left)/100 // 3 s of 5 minutes
		b.mouse("mouseMoved", recent, y)
		check("during the drag", "As it was at")
		b.mouse("mouseReleased", recent, y)
		check("after the release", "As it was at")
		if *pictures != "" {
			b.saveWindow(filepath.Join(*pictures, fmt.Sprintf("dragged-%d.png", width)))
		}

		b.eval("document.getElementById('back').click()")
		b.hasChildren("jobs", 12)
		b.lacks("the past", "Back to now")
	}
	b.checkConsole()
}
