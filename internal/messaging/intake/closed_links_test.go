package intake

import (
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestClosedLinksExpire: a link that is over is remembered for wire.LinkIdle after it was last asked
// for, at least, and is forgotten then; not while nobody can be heard.
func TestClosedLinksExpire(t *testing.T) {
	var p closedLinks
	now := time.Now()
	pass := func(d time.Duration, connected bool) {
		for end := now.Add(d); now.Before(end); {
			now = now.Add(ExpireInterval)
			p.expire(now, connected)
		}
	}
	pass(time.Minute, true)
	p.add(&Link{Name: "asked"})
	p.add(&Link{Name: "left"})
	for range 5 {
		pass(wire.LinkIdleTimeout-ExpireInterval, true)
		if p.lookup("asked") == nil {
			t.Fatal("forgotten, although it was asked for")
		}
	}
	if p.lookup("left") != nil {
		t.Error("not forgotten")
	}
	pass(time.Hour, false)
	if p.lookup("asked") == nil {
		t.Error("forgotten while nobody could ask")
	}
	pass(3*wire.LinkIdleTimeout, true)
	if n := len(p.young) + len(p.old); n != 0 {
		t.Errorf("%d links are never forgotten", n)
	}
	for i := range 3 * maxClosedLinks {
		p.add(&Link{Name: fmt.Sprint(i)})
	}
	if n := len(p.young) + len(p.old); n > 2*maxClosedLinks {
		t.Errorf("%d links are remembered", n)
	}
	if p.lookup(fmt.Sprint(2*maxClosedLinks)) == nil {
		t.Error("one of the last that ended is forgotten")
	}
}
