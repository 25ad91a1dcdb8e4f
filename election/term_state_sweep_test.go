package election_test

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// pagedValue is stored as a head and two pages.
var pagedValue = strings.Repeat("v", 10_000)

// longLeaseMember makes a member for which minutes of fake time are cheap.
func longLeaseMember(c *fabric.Config) { c.Lease = time.Minute }

// storeInOneTerm lets n store value under each of keys.
func storeInOneTerm(t *testing.T, n *fabric.Node, value string, keys ...string) {
	t.Helper()
	term := campaign(t, electionWithGrace(t, n, 0))
	for _, key := range keys {
		put(t, term, key, value)
	}
	resign(t, term)
}

func TestShortLivedLeadersLeaveNoReplacedPages(t *testing.T) {
	natstest.Medium(t)
	for name, kind := range map[string]func(*fabric.Config){"guests": guest, "members": longLeaseMember} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			for i := range 3 {
				n := join(t, s, fmt.Sprint("host-", i), kind)
				storeInOneTerm(t, n, pagedValue, "once", "twice", "twice")
				leave(t, n)
			}

			time.Sleep(3 * time.Second) // until the delete markers have expired
			bucket := natstest.Stream(t, natstest.JetStream(t, s.Connect()), "KV_fab_c_production")
			pages := jetstream.WithSubjectFilter("$KV.fab_c_production." + bucketkey.Pages("*"))
			if got := len(natstest.Must(bucket.Info(t.Context(), pages))(t).State.Subjects); got != 4 {
				t.Errorf("the bucket has %d pages, want the 4 of the two current values", got)
			}

			term := campaign(t, electionWithGrace(t, join(t, s, "reader", kind), 0))
			wantStored(t, term, "once", pagedValue)
			wantStored(t, term, "twice", pagedValue)
			resign(t, term)
		})
	}
}

// jetStreamRequest matches a write to the bucket, or a call of the JetStream API.
var jetStreamRequest = regexp.MustCompile(`PUB \$\S+`)

// A requestTap records the last request of a node to JetStream.
type requestTap struct{ last atomic.Value }

func (r *requestTap) observe(data []byte) {
	for _, request := range jetStreamRequest.FindAll(data, -1) {
		r.last.Store(string(request))
	}
}

func TestLeaveSweepsOnlyIfItMust(t *testing.T) {
	natstest.Long(t)
	// At a whole second, the periodic read of a watch could follow the release.
	const old = 11*time.Minute + 333*time.Millisecond
	for _, c := range []struct {
		name   string
		kind   func(*fabric.Config)
		value  string
		age    time.Duration
		sweeps bool
	}{
		{name: "guest with a short value", kind: guest, value: "v"},
		{name: "new member with a short value", kind: longLeaseMember, value: "v"},
		{name: "old member with a long value", kind: longLeaseMember, value: pagedValue, age: old},
		{name: "new member with a long value", kind: longLeaseMember, value: pagedValue, sweeps: true},
		{name: "old guest with a long value", kind: guest, value: pagedValue, age: old, sweeps: true},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			other := join(t, s, "other", c.kind)
			storeInOneTerm(t, other, pagedValue, "theirs")
			leave(t, other)

			var tap requestTap
			n := join(t, s, "a", c.kind, func(cfg *fabric.Config) {
				cfg.NATS = []nats.Option{nats.InProcessServer(s.Link().Tap(tap.observe)), nats.PingInterval(time.Hour)}
			})
			storeInOneTerm(t, n, c.value, "mine")
			time.Sleep(c.age)
			leave(t, n)
			synctest.Wait()

			last, release := tap.last.Load(), "PUB $KV.fab_c_production."+bucketkey.PIDClaim("a")
			if swept := last != release; swept != c.sweeps {
				t.Errorf("the last request is %q; want one after the release of the PID: %t", last, c.sweeps)
			}
		})
	}
}

func TestSweepInLeaveIsShortAndConfirmsNoMessage(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		sender, n := join(t, s, "sender"), join(t, s, "a")
		storeInOneTerm(t, n, pagedValue, "first", "second")
		defer s.Intercept("$JS.API.STREAM.INFO.KV_fab_c_production", func([]byte) []byte { return nil })()

		began := time.Now()
		left := natstest.Go(func() error { return n.Leave(t.Context()) })
		time.Sleep(500 * time.Millisecond)
		sent := natstest.Go(func() error { return sender.SendMsg(t.Context(), &fabric.Message{To: "a", Mode: fabric.Acked}) })

		natstest.Check(t, natstest.Await(t, "Leave", left))
		if got := time.Since(began).Round(100 * time.Millisecond); got != time.Second {
			t.Errorf("Leave took %v with a sweep that gets no reply, want 1s", got)
		}
		if err := <-sent; !errors.Is(err, fabric.ErrNoPeer) {
			t.Errorf("Send during the sweep = %v, want ErrNoPeer", err)
		}
	})
}
