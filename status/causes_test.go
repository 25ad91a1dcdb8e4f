package status_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// serve joins a member with a connection of its own, over link. It stands for an election until it leaves.
func (c *testFabric) serve(pid fabric.PID, link *natstest.Link, name string) {
	c.t.Helper()
	node := natstest.Must(fabric.Join(c.t.Context(), fabric.Config{Cluster: "shop", PID: pid, NATS: []nats.Option{nats.InProcessServer(link)}}))(c.t)
	e := electionOf(c.t, node, name)
	c.members[pid] = node
	go func() {
		for node.Context().Err() == nil {
			e.Lead(node.Context(), func(ctx context.Context, _ *election.Term) error { <-ctx.Done(); return nil })
			pause.For(node.Context(), 10*time.Millisecond)
		}
	}()
	time.Sleep(5 * time.Second) // the recorder is made in the background
}

// events returns the history since a moment.
func (c *testFabric) events(since time.Time) (all []status.Event) {
	c.t.Helper()
	for e, err := range status.History(c.t.Context(), since, c.connectionOnlyConfig()) {
		natstest.Check(c.t, err)
		all = append(all, e)
	}
	return all
}

// formatEvents returns the texts of the events since a moment, each after its time in seconds.
func (c *testFabric) formatEvents(since time.Time) string {
	c.t.Helper()
	var lines []string
	for _, e := range c.events(since) {
		if e.Type != status.Balanced {
			lines = append(lines, fmt.Sprintf("%.0f %s", e.Time.Sub(since).Seconds(), e.Text))
		}
	}
	return strings.Join(lines, "\n")
}

func (c *testFabric) at(moment time.Time) *status.Fabric {
	c.t.Helper()
	return natstest.Must(status.At(c.t.Context(), moment, c.connectionOnlyConfig()))(c.t)
}

// formatProblems returns the problems in one line.
func formatProblems(f *status.Fabric) string {
	var causes []string
	for p, below := range f.Causes() {
		for _, so := range below {
			p.Text += " > " + so.Text
		}
		causes = append(causes, p.Text)
	}
	return strings.Join(causes, " | ")
}

func leaders(f *status.Fabric) string {
	var pids []string
	for _, e := range f.Elections {
		pids = append(pids, string(e.PID))
	}
	return strings.Join(pids, ",")
}

// Nobody leads while NATS is unreachable or takes no writes. The history knows that afterwards, and names one cause.
func TestOutages(t *testing.T) {
	natstest.Long(t)
	for name, tt := range map[string]struct {
		begin     func(s *natstest.Server, way *natstest.Link) (end func())
		now, past string
	}{
		"away": {func(_ *natstest.Server, way *natstest.Link) func() { way.Cut(); way.Kill(); return way.Heal }, "NATS is unreachable", "NATS was unreachable"},
		"full disk": {
			func(s *natstest.Server, _ *natstest.Link) func() {
				return s.Intercept("$KV.fab_shop_production.>", func([]byte) []byte { return nil })
			},
			"NATS does not accept writes: its disk is full or faulty", "NATS did not accept writes, as with a frozen server or a full disk",
		},
		"limit": {
			func(s *natstest.Server, _ *natstest.Link) func() {
				return s.Intercept("$KV.fab_shop_production.>", func([]byte) []byte {
					return []byte(`{"error":{"code":503,"err_code":10023,"description":"insufficient resources"}}`)
				})
			},
			"NATS does not accept writes: JetStream has reached a storage limit", "JetStream had reached a storage limit",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "limit" {
				natstest.Slow(t)
			}
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				c, way := newTestFabric(t, s), s.Link()
				c.serve("a", way, "billing")
				c.serve("b", way, "reports")
				began := time.Now()
				end := tt.begin(s, way)
				want := `^` + tt.now + ` > 2 members have had no lease for \d+s > billing has no leader > reports has no leader$`
				check := func(what string, f *status.Fabric) {
					t.Helper()
					if !matches(want, formatProblems(f)) || leaders(f) != "," || len(f.Members) != 0 || !f.Stalled {
						t.Errorf("%s: leaders are %q, problems %q, want %q", what, leaders(f), formatProblems(f), want)
					}
				}
				time.Sleep(7 * time.Second)
				if name != "away" {
					check("a lease and 2 s later", c.read(c.connectionOnlyConfig()))
					check("that moment, while it lasts", c.at(time.Now()))
				}
				time.Sleep(80 * time.Second) // the server drops the sessions
				end()
				time.Sleep(time.Minute)
				story := c.formatEvents(began)
				if want := `^[3-5] 2 members had no lease for 1 min: ` + tt.past + `
[3-5] \w+ has no leader: the lease of \w expired
[3-5] \w+ has no leader: the lease of \w expired
(8[7-9]|90) \w leads \w+, term 2
(8[7-9]|90) \w leads \w+, term 2$`; !matches(want, story) {
					t.Errorf("the history is\n%s\nwant\n%s", story, want)
				}
				c.leave("a", "b")
				time.Sleep(61 * time.Minute) // the bucket has forgotten them
				check("afterwards", c.at(began.Add(20*time.Second)))
				for _, after := range []time.Duration{time.Second, 2 * time.Minute} {
					if f := c.at(began.Add(after)); leaders(f) != "a,b" || len(f.Problems) != 0 {
						t.Errorf("%v after it began: leaders are %q, problems %q", after, leaders(f), formatProblems(f))
					}
				}
				if f := c.at(began.Add(time.Hour)); leaders(f) != "," || len(f.Members) != 0 || len(f.Problems) != 0 {
					t.Errorf("when all have left: %s", text(t, f))
				}
			})
		})
	}
}

// No record tells that NATS does not accept writes. A watch says so within a lease and 2 s.
func TestWatchOfAFullDisk(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		for wait := range 5 { // the watch has a rhythm of its own
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(wait+1+7)*time.Second)
			room := make(chan func(), 1)
			time.AfterFunc(time.Duration(wait+1)*time.Second, func() { room <- s.Intercept("$KV.fab_shop_production.>", func([]byte) []byte { return nil }) })
			for f, err := range status.Watch(ctx, status.Config{Node: c.members["a"]}) {
				if err != nil {
					t.Errorf("%d s after the watch began the disk was full, and the watch has not said so: %v", wait+1, err)
				} else if f.Stalled {
					break
				}
			}
			cancel()
			(<-room)()
			time.Sleep(10 * time.Second)
		}
	})
}

// The only member is killed, and nobody is there to note that for a long time. The history knows when its lease ran out.
func TestHistoryDatesAnUnobservedCrash(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		lead(t, c.members["a"], "billing")
		time.Sleep(time.Minute)
		killed := time.Now()
		c.kill("a")
		check := func(when string) {
			t.Helper()
			if story := c.formatEvents(killed); !matches(`^[3-5] a failed: its lease expired; it held indices 0-1 of group crawl\n[3-5] billing has no leader: a failed`, story) {
				t.Errorf("%s, the history is\n%s", when, story)
			}
			if before, after := leaders(c.at(killed)), c.at(killed.Add(6*time.Second)); before != "a" || leaders(after) != "" || !strings.HasPrefix(formatProblems(after), "a failed") {
				t.Errorf("%s: %q led at the kill; %q a lease later, with the problems %q", when, before, leaders(after), formatProblems(after))
			}
		}
		for _, wait := range []time.Duration{7 * time.Second, 10 * time.Minute} {
			time.Sleep(wait)
			check("after " + wait.String())
			want := `^a failed on \S+ \w+ ago and has not rejoined > the fabric has no members left > billing has had no leader since a failed > 2 of the 2 indices of crawl are unassigned$`
			if f := c.read(c.connectionOnlyConfig()); !matches(want, formatProblems(f)) || f.Problems[0].Severity != status.Critical || !strings.HasPrefix(f.Problems[0].Fix, "restart it") {
				t.Errorf("after %v: %s", wait, text(t, f.Problems))
			}
		}
		time.Sleep(10 * time.Minute)
		c.join("b")
		time.Sleep(time.Minute)
		check("when another has come")
	})
}

// A leader is cut off, and another takes over. That is no fault of the server.
func TestCutOffLeader(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, link := newTestFabric(t, s), s.Link()
		c.serve("a", link, "billing")
		c.serve("b", s.Link(), "billing")
		cut := time.Now()
		link.Cut()
		time.Sleep(20 * time.Second)
		link.Heal()
		time.Sleep(time.Minute)
		want := `^[3-5] a had no lease for \d+ s: no connection to NATS
[3-6] a failed: .*
[3-6] b leads billing, term 2, after a
2\d a joined`
		if story := c.formatEvents(cut); !matches(want, story) {
			t.Errorf("the history is\n%s\nwant\n%s", story, want)
		}
		if f := c.at(cut.Add(10 * time.Second)); leaders(f) != "b" || f.Stalled {
			t.Errorf("meanwhile: %s", text(t, f))
		}
	})
}

// A read waits for a member that is far away, and not for one that was killed.
func TestAnswersFollowTheRoundTrip(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, link := newTestFabric(t, s, "near", "killed"), s.Link()
		link.Delay(600 * time.Millisecond)
		c.serve("far", link, "billing")
		time.Sleep(5 * time.Second)
		cfg := status.Config{Conn: s.Connect(), Cluster: "shop", Ask: 500 * time.Millisecond}
		if m := c.read(cfg).Member("far"); m.Silent || m.Vitals == nil {
			t.Errorf("the member that is far away is %s", text(t, m))
		}
		c.leave("far")
		time.Sleep(time.Second)
		c.kill("killed")
		began := time.Now()
		if m := c.read(cfg).Member("killed"); m != nil && !m.Silent || time.Since(began) > 100*time.Millisecond {
			t.Errorf("after %v, the killed member is %s", time.Since(began), text(t, m))
		}
	})
}

func matches(pattern, s string) bool { return regexp.MustCompile(pattern).MatchString(s) }

// A job is one line of the history. While it ran, its process led, although it was no member.
func TestJobInThePast(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		guest := join(t, s.Link(), "host-a", func(c *fabric.Config) { c.Guest = true })
		c := newTestFabric(t, s, "a")
		time.Sleep(20 * time.Second)
		began := time.Now()
		doJob(t, guest, "nightly", time.Minute)
		natstest.Check(t, guest.Leave(t.Context()))
		time.Sleep(time.Minute)
		if story := c.formatEvents(began); story != "60 nightly succeeded on host-a in 1 min" {
			t.Errorf("the history is\n%s", story)
		}
		if during, after := c.at(began.Add(time.Second)), c.at(time.Now()); leaders(during) != "host-a" || leaders(after) != "" || len(after.Problems) != 0 {
			t.Errorf("during the job: %s; after it: %s", text(t, during), text(t, after))
		}
	})
}
