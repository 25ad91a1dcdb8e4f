package lease_test

import (
	"bytes"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var within = natstest.Within

// A tap is a way to a server that tells what the client writes, before it does.
type tap struct {
	*natstest.Link
	write func([]byte)
}

type tapped struct {
	net.Conn
	write func([]byte)
}

func (t tap) InProcessConn() (net.Conn, error) {
	c, err := t.Link.InProcessConn()
	return &tapped{c, t.write}, err
}

func (c *tapped) Write(b []byte) (int, error) {
	c.write(b)
	return c.Conn.Write(b)
}

// startTapped starts a process on link. write sees all that it sends, before it does.
func startTapped(t *testing.T, s *natstest.Server, link *natstest.Link, pid string, write func([]byte)) *proc {
	t.Helper()
	nc := s.Connect(append(natstest.FastOptions(), nats.InProcessServer(tap{link, write}), nats.ReconnectBufSize(-1))...)
	return &proc{startIn(t, opened(t, nc), config(t, pid)), link, nc}
}

// When the record is sent that says that the session has left, nothing is valid any more.
func TestLeaveEndsWhatIsHeldBeforeItSaysSo(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {

		var hold *lease.Hold
		said, held := 0, false
		look := func(b []byte) {
			if bytes.Contains(b, []byte(`"state":"left"`)) {
				said, held = said+1, held || hold.Valid(0)
			}
		}
		p := startTapped(t, s, s.Link(), "a", look)
		if hold = stateOf(p); !hold.Valid(0) {
			t.Fatal("the hold is not valid to begin with")
		}
		leave(t, p)
		if said == 0 || held {
			t.Errorf("said %d times that it has left; the hold was valid then: %t", said, held)
		}
	})
}

// A campaign ends while its write is stored but not acknowledged. Nobody acts on the claim, and its holder
// lives. So the session must give the claim back.
func TestClaimThatLandedUnacknowledgedIsGivenBack(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		var once sync.Once
		a := startTapped(t, s, link, "a", func(b []byte) {
			if bytes.Contains(b, []byte("HPUB $KV.fab_test_production.c.e.x ")) {
				once.Do(link.CutReplies)
			}
		})
		b := start(t, s, "b")
		if _, err := a.Claim("c.e.x").Acquire(within(t, time.Second), 0); err == nil {
			t.Fatal("Acquire succeeded without an answer")
		}
		if h, err := b.Holder(t.Context(), "c.e.x"); err != nil || h.PID != "a" {
			t.Fatalf("holder is %+v, %v: the test shows nothing", h, err)
		}
		a.link.Heal()
		g, err := b.Claim("c.e.x").Acquire(within(t, 2*time.Minute), 0)
		if err != nil {
			t.Fatalf("the claim stays with a campaign that ended: %v", err)
		}
		g.Release(within(t, time.Second))
		leave(t, a, b)
	})
}

func stateOf(p *proc) *lease.Hold {
	st, _ := p.State()
	return st.Hold
}

// replace deletes the bucket and makes it again, closed. Another process would do the same before it knows
// whether it is alone.
func replace(t *testing.T, nc *nats.Conn) {
	t.Helper()
	js := natstest.JetStream(t, nc)
	cfg := natstest.Stream(t, js, "KV_fab_test_production").CachedInfo().Config
	deleteBucket(t, nc)
	cfg.FirstSeq = uint64(time.Now().UnixMicro())
	natstest.CreateStream(t, js, cfg)
}

// The bucket is lost, and there is a new one, which is closed. Until it opens, nobody may take what another
// process still believes to hold.
func TestClaimIsNotTakenInABucketThatIsClosed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		ga := acquire(t, a, "c.e.x", 0)
		ga.ReleaseWhenLost()
		time.Sleep(time.Second)
		replace(t, b.nc)
		gb := acquire(t, b, "c.e.x", 0)
		if ga.Valid() {
			t.Error("two grants of one claim are valid at once")
		}
		if gb.Token <= ga.Token {
			t.Errorf("token %d after %d", gb.Token, ga.Token)
		}
		gb.Release(within(t, time.Second))
		leave(t, a, b)
	})
}

// The same holds for a PID whose holder is cut off at that moment.
func TestPIDIsNotTakenInABucketThatIsClosed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		_, nc := connect(t, s)
		bucket := opened(t, nc)
		time.Sleep(time.Second)
		replace(t, b.nc)
		a.link.Cut()
		hold := stateOf(a)
		second := startIn(t, bucket, config(t, "a"))
		if hold.Valid(0) {
			t.Error("two processes hold one PID")
		}
		a.link.Heal()
		second.Leave(within(t, time.Second))
		a.Leave(within(t, time.Second))
		leave(t, b)
	})
}

// A process has lost its PID to another one, which then crashed. Nobody else is there to end that
// incarnation.
func TestPIDIsTakenAgainFromACrashedSuccessor(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		a.link.Cut()
		b := start(t, s, "a")
		b.crash()
		a.link.Heal()
		if _, err := a.Held(within(t, time.Minute)); err != nil {
			t.Errorf("the PID of a crashed process is not taken again: %v", err)
		}
		leave(t, a)
	})
}
