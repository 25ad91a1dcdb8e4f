package contract

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/status/probe"
)

// checkOverdueCodes checks which problems about overdue work the node sees.
func checkOverdueCodes(t *testing.T, when string, node *fabric.Node, want ...status.Code) {
	t.Helper()
	var got []status.Code
	for _, p := range natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t).Problems {
		if p.Code != status.CodeWorkHung && p.Code != status.CodeWorkOverdue {
			continue
		}
		got = append(got, p.Code)
		if p.PID != "a" || !slices.Equal(p.Objects(), []string{"work"}) {
			t.Errorf("%s: the problem is %+v, want one about work in a", when, p)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s: the problems are %q, want %q", when, got, want)
	}
}

// checkLiveness checks the response of /livez for a user who has opted in. For others it must pass.
func checkLiveness(t *testing.T, when string, node *fabric.Node, optedIn int) {
	t.Helper()
	for path, want := range map[string]int{"/livez": http.StatusOK, "/livez?hung=fail": optedIn, "/livez?hung=x": http.StatusBadRequest} {
		w := httptest.NewRecorder()
		probe.Handler(t.Context(), node).ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		if w.Code != want {
			t.Errorf("%s: %s returns %d %q, want %d", when, path, w.Code, w.Body, want)
		}
	}
}

// checkHung lets the work ignore "stop now".
func (c *callbackCell) checkHung() {
	c.link.Cut()
	<-fabric.Held(c.ctx).Done()
	time.Sleep(callbackGrace + 4500*time.Millisecond)
	checkLiveness(c.t, "before the limit", c.a, http.StatusOK)
	time.Sleep(time.Second)
	checkLiveness(c.t, "after the limit", c.a, http.StatusServiceUnavailable)

	c.link.Heal()
	time.Sleep(35 * time.Second)
	checkOverdueCodes(c.t, "after the outage", c.b, status.CodeWorkHung)
	c.checkRecovery()
}

// checkOverdue lets the work ignore a request to finish that was made a second ago.
func (c *callbackCell) checkOverdue() {
	if c.col.timedLate {
		time.Sleep(callbackFinishTimeout)
	}
	time.Sleep(28 * time.Second)
	checkOverdueCodes(c.t, "after 29 s", c.b)
	time.Sleep(3 * time.Second)
	checkOverdueCodes(c.t, "after 32 s", c.b, status.CodeWorkOverdue)
	checkLiveness(c.t, "after 32 s", c.a, http.StatusOK)
	c.checkRecovery()
}

func (c *callbackCell) checkRecovery() {
	if got := c.overdueLogs.Load(); got != 1 {
		c.t.Errorf("the overdue work was logged %d times, want once", got)
	}
	c.finish(context.Canceled)
	time.Sleep(time.Second)
	checkOverdueCodes(c.t, "after the work has returned", c.b)
}

// checkOutageIsNoHang lets the work succeed in an outage, so that its result cannot be stored.
func (c *callbackCell) checkOutageIsNoHang() {
	c.link.Cut()
	c.finish(nil)
	time.Sleep(time.Minute)
	if got := c.overdueLogs.Load(); got != 0 {
		c.t.Errorf("overdue work was logged %d times, want never", got)
	}
}

// TestOverdueWork has the situations that are not in TestCallbackContract. In each, the work on
// the node a never returns.
func TestOverdueWork(t *testing.T) {
	natstest.Gate(t)
	joinGroup := func(ctx context.Context, node *fabric.Node, cfg balance.Config) {
		cfg.Group, cfg.Mode = "work", balance.Overlap
		if g, err := balance.Join(ctx, node, cfg); err == nil {
			g.Leave(ctx)
		}
	}
	canceledJob := func(ctx context.Context, node *fabric.Node, hang func()) {
		ctx, cancel := context.WithCancel(ctx)
		runOnce(ctx, node, func(context.Context) error { cancel(); hang(); return nil })
	}
	for _, tt := range []struct {
		name  string
		cfg   fabric.Config
		run   func(ctx context.Context, node *fabric.Node, hang func())
		limit time.Duration // 0: the work is never overdue
	}{
		{name: "OnAssign", limit: 30 * time.Second, run: func(ctx context.Context, node *fabric.Node, hang func()) {
			joinGroup(ctx, node, balance.Config{OnAssign: func(context.Context, []int) { hang() }})
		}},
		{name: "OnChange", limit: 30 * time.Second, run: func(ctx context.Context, node *fabric.Node, hang func()) {
			joinGroup(ctx, node, balance.Config{OnChange: func(balance.Share) { hang() }})
		}},
		{name: "RevokeTimeout", limit: time.Minute, run: func(ctx context.Context, node *fabric.Node, hang func()) {
			joinGroup(ctx, node, balance.Config{RevokeTimeout: time.Minute, OnRevoke: func(context.Context, []int) { hang() }})
		}},
		{name: "FinishTimeout", limit: time.Minute, cfg: fabric.Config{FinishTimeout: time.Minute}, run: canceledJob},
		{name: "guest", limit: 30 * time.Second, cfg: fabric.Config{Guest: true}, run: canceledJob},
		{name: "slow job", run: func(ctx context.Context, node *fabric.Node, hang func()) {
			runOnce(ctx, node, func(context.Context) error { hang(); return nil })
		}},
		{name: "after Resign", run: func(ctx context.Context, node *fabric.Node, hang func()) {
			workElection(node).Lead(ctx, func(ctx context.Context, term *election.Term) error { defer hang(); return term.Resign(ctx) })
		}},
		{name: "after Release", run: func(ctx context.Context, node *fabric.Node, hang func()) {
			workLocker(node).Do(ctx, "work", func(ctx context.Context, l *lock.Lock) error { defer hang(); return l.Release(ctx) })
		}},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			link, cfg := s.Link(), tt.cfg
			cfg.Cluster, cfg.PID, cfg.Lease, cfg.NATS = "c", "a", callbackLease, link.Options()
			b := (&callbackCell{t: t}).join("b", s.Link(), nil)
			a := natstest.Must(fabric.Join(t.Context(), cfg))(t)
			returned := natstest.Go(func() bool { tt.run(t.Context(), a, func() { <-t.Context().Done() }); return true })
			t.Cleanup(func() { a.Leave(t.Context()); <-returned })

			if tt.limit == 0 {
				time.Sleep(time.Minute)
				checkOverdueCodes(t, "after a minute", b)
				return
			}
			time.Sleep(tt.limit - time.Second)
			checkOverdueCodes(t, "before the limit", b)
			time.Sleep(4 * time.Second)
			checkOverdueCodes(t, "after the limit", b, status.CodeWorkOverdue)
			time.Sleep(3 * time.Minute)
			checkOverdueCodes(t, "after the record's TTL", b, status.CodeWorkOverdue)
			link.Cut()
			time.Sleep(2 * callbackLease)
			checkOverdueCodes(t, "after a crash", b)
		})
	}
}
