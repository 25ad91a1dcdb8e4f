package election_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var manyElections = flag.Int("many", 2000, "elections of TestManyElectionsCostOneSession")

// trafficCounter counts what a fabric's nodes send.
type trafficCounter struct {
	mu   sync.Mutex
	sent map[string]int
}

// listen counts three kinds of messages: writes to the bucket by the kind of their key, calls of JetStream,
// and signals.
func (c *trafficCounter) listen(t *testing.T, nc *nats.Conn) {
	t.Helper()
	for _, subject := range []string{"$KV.fab_c_production.>", "$JS.API.>", "fab.c.production.y.>"} {
		natstest.Subscribe(t, nc, subject, func(m *nats.Msg) {
			kind := "read"
			if key, ok := strings.CutPrefix(m.Subject, "$KV.fab_c_production."); ok {
				kind = "write " + strings.SplitN(key, ".", 2)[0]
				if strings.HasPrefix(key, "c.") {
					kind = "write " + key[:3]
				}
			} else if strings.HasPrefix(m.Subject, "fab.") {
				kind = "signal " + strings.SplitN(m.Subject, ".", 6)[4]
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			c.sent[kind]++
		})
	}
}

// during counts what is sent in the time given.
func (c *trafficCounter) during(d time.Duration) map[string]int {
	c.mu.Lock()
	c.sent = map[string]int{}
	c.mu.Unlock()
	time.Sleep(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.sent)
}

// withoutLog turns off a node's log.
func withoutLog(c *fabric.Config) { c.Logger = nil }

// A node that leads thousands of elections sends no more than a node that leads one. If its session is lost,
// all terms end, and one write frees all claims.
func TestManyElectionsCostOneSession(t *testing.T) {
	natstest.Slow(t)
	n := *manyElections
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a", withoutLog)
		b := join(t, s, "b", withoutLog)
		counter := &trafficCounter{sent: map[string]int{}}
		counter.listen(t, s.Connect())
		lead := func(i int) *election.Term { return campaign(t, elect(t, a, election.Config{Name: fmt.Sprint("e", i)})) }
		terms := make([]*election.Term, n)
		terms[0] = lead(0)
		one := counter.during(10 * time.Minute)

		var wg sync.WaitGroup
		for w := range 16 {
			wg.Go(func() {
				for i := 1 + w; i < n; i += 16 {
					terms[i] = lead(i)
				}
			})
		}
		wg.Wait()
		time.Sleep(5 * time.Minute) // until all of that is counted, and the node has looked at its new claims once
		all := counter.during(10 * time.Minute)
		t.Logf("sent in ten minutes with 1 term: %v, with %d: %v", one, n, all)
		if one["write s"] == 0 || one["read"] == 0 {
			t.Fatalf("nothing was counted: %v", one)
		}
		for kind, got := range all {
			if limit := one[kind]*11/10 + 5; got > limit {
				t.Errorf("%d of %q in ten minutes with %d terms, %d with one", got, kind, n, one[kind])
			}
		}
		for i, term := range terms {
			if !term.Valid() || term.Number() != 1 {
				t.Fatalf("term %d of election %d, valid %t", term.Number(), i, term.Valid())
			}
		}

		crash(a, la)
		synctest.Wait() // Leave waits for nothing: its context has ended
		for i, term := range terms {
			if term.Valid() || term.Context().Err() == nil {
				t.Fatalf("the term of election %d is valid after its session ended", i)
			}
		}
		gone := counter.during(2 * ttl)
		t.Logf("sent in two leases after the crash: %v", gone)
		if got := gone["write c.p"]; got < 1 || got > 2 {
			t.Errorf("%d writes of a PID's claim after the crash, want one", got)
		}
		if got := gone["write c.e"]; got != 0 {
			t.Errorf("%d writes of elections' claims after the crash, want none", got)
		}
		for i := 0; i < n; i += n / 10 {
			e := elect(t, b, election.Config{Name: fmt.Sprint("e", i)})
			term, err := e.Try(within(t, time.Second))
			if err != nil || term.Number() != 2 {
				t.Fatalf("Try of election %d after the crash: %v", i, err)
			}
			resign(t, term)
		}
	})
}

// TestManyCandidaciesCostOneWatch: a node that stands in thousands of elections, all led by one process, watches
// that process once. When it has crashed, one write ends it, and the candidate leads all elections at once.
func TestManyCandidaciesCostOneWatch(t *testing.T) {
	natstest.Slow(t)
	n := *manyElections
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a", withoutLog)
		b := join(t, s, "b", withoutLog)
		counter := &trafficCounter{sent: map[string]int{}}
		counter.listen(t, s.Connect())
		terms := make(chan *election.Term, n)
		stand := func(from, to int) {
			var leading sync.WaitGroup
			for w := range 16 {
				leading.Go(func() {
					for i := from + w; i < to; i += 16 {
						campaign(t, elect(t, a, election.Config{Name: fmt.Sprint("e", i)}))
					}
				})
			}
			leading.Wait()
			for i := from; i < to; i++ {
				e := elect(t, b, election.Config{Name: fmt.Sprint("e", i)})
				go func() {
					term, err := e.Campaign(t.Context())
					if err != nil {
						t.Error(err)
					}
					terms <- term
				}()
			}
			time.Sleep(30 * time.Second)
		}
		stand(0, 1)
		one := counter.during(10 * time.Minute)
		stand(1, n)
		all := counter.during(10 * time.Minute)
		t.Logf("sent in ten minutes with 1 candidacy: %v, with %d: %v", one, n, all)
		// Every 5 s, the candidate asks which claims have changed. It reads all of them every 200 ms for each
		// claim.
		if got, limit := all["read"], one["read"]+3*120+2*int(10*time.Minute/(200*time.Millisecond)); got > limit {
			t.Errorf("%d reads in ten minutes with %d candidacies, want at most %d", got, n, limit)
		}
		crash(a, la)
		began := time.Now()
		gone := natstest.Go(func() map[string]int { return counter.during(3 * ttl) })
		for range n {
			if term := <-terms; term == nil || term.Number() != 2 {
				t.Fatalf("%v after the crash, want the second term", term)
			}
		}
		t.Logf("%v from the crash to the last of %d terms", time.Since(began), n)
		sent := <-gone
		t.Logf("sent meanwhile: %v", sent)
		if got := sent["write c.p"]; got < 1 || got > 2 { // the coordinator of the members may write, too
			t.Errorf("%d writes of a PID's claim after the crash, want one", got)
		}
	})
}

// A lease that lapses ends all terms at the same moment.
func TestALapseEndsAllTerms(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la := joinLink(t, s, "a")
		var terms []*election.Term
		for i := range 50 {
			e := elect(t, a, election.Config{Name: fmt.Sprint("e", i)})
			terms = append(terms, campaign(t, e))
		}
		la.Cut()
		<-terms[0].Context().Done()
		for i, term := range terms {
			if term.Valid() {
				t.Errorf("the term of election %d is valid", i)
			}
			<-term.Context().Done()
			if cause := context.Cause(term.Context()); !errors.Is(cause, election.ErrLost) {
				t.Errorf("cause of election %d = %v, want ErrLost", i, cause)
			}
		}
		la.Heal()
	})
}
