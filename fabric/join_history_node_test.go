package fabric_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

const newHistory = "fab_c_production_history"

// historyWarnings counts the warnings that the history cannot be created.
type historyWarnings struct{ atomic.Int64 }

func (w *historyWarnings) logger() *slog.Logger {
	return natstest.OnLog(func(r slog.Record) {
		if r.Level == slog.LevelWarn && strings.Contains(r.Message, "history") {
			w.Add(1)
		}
	})
}

// checkFullHistory checks that the history has its source and its full size.
func checkFullHistory(t *testing.T, nc *nats.Conn) {
	t.Helper()
	cfg := natstest.Must(natstest.JetStream(t, nc).Stream(t.Context(), newHistory))(t).CachedInfo().Config
	if got := len(cfg.Sources); got != 1 {
		t.Errorf("the history has %d sources, want 1", got)
	}
	if got := cfg.MaxBytes; got != kv.HistoryBytes {
		t.Errorf("the history has %d MiB, want %d", got>>20, kv.HistoryBytes>>20)
	}
}

// The fault meets each of the requests that create the history in turn. On a small server, the
// history grows in steps, of which a short run tries only the first.
func TestHistoryIsCreatedAfterAFault(t *testing.T) {
	natstest.Long(t)
	const noLeader = `{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`
	for _, tt := range []struct {
		name   string
		store  int64
		outage time.Duration // if 0, JetStream replies that it has no leader
	}{
		{name: "outage", store: 8 << 30, outage: 4 * time.Second},
		{name: "long outage", store: 8 << 30, outage: 2 * time.Minute},
		{name: "no leader", store: 8 << 30},
		{name: "outage of a small server", store: 1 << 30, outage: 4 * time.Second},
		{name: "no leader on a small server", store: 1 << 30},
	} {
		for step, reached := int64(1), true; reached && (step <= 5 || !natstest.Quick()); step++ {
			reached = false
			natstest.RunBubble(t, fmt.Sprintf("%s/%d", tt.name, step), func(t *testing.T, s *natstest.Server) {
				s.Tune(func(o *server.Options) { o.JetStreamMaxStore = tt.store })
				s.Restart()
				link := s.Link()
				var requests atomic.Int64
				s.RelayAPI(func(m *nats.Msg) bool {
					if !strings.HasSuffix(m.Subject, newHistory) || requests.Add(1) != step {
						return false
					}
					if tt.outage == 0 {
						return m.Respond([]byte(noLeader)) == nil
					}
					link.Sever()
					time.AfterFunc(tt.outage, link.Heal)
					return true
				})
				var warnings historyWarnings

				cfg := fabric.Config{Cluster: "c", PID: "a", NATS: link.Options(), Domain: natstest.RelayDomain, Logger: warnings.logger()}
				node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
				defer node.Leave(t.Context())
				time.Sleep(tt.outage + 20*time.Second)

				reached = requests.Load() >= step
				checkFullHistory(t, s.Connect())
				if got := warnings.Load(); got != 0 {
					t.Errorf("%d warnings about the history, want none", got)
				}
			})
		}
	}
}

// A tappedDialer calls onWrite with what its connections are about to send.
type tappedDialer struct {
	link    *natstest.Link
	onWrite func([]byte)
}

func (d tappedDialer) Dial(string, string) (net.Conn, error) {
	c, err := d.link.InProcessConn()
	if err != nil {
		return nil, err
	}
	return tappedConn{Conn: c, onWrite: d.onWrite}, nil
}

type tappedConn struct {
	net.Conn
	onWrite func([]byte)
}

func (c tappedConn) Write(p []byte) (int, error) {
	c.onWrite(p)
	return c.Conn.Write(p)
}

// The meta leader steps down at each request of a fabric's first Join in turn: as it is sent, while
// it is on its way, and while it is replicated. A short run tries only the history's own requests.
func TestHistoryIsCreatedAfterAHandover(t *testing.T) {
	natstest.Long(t)
	request := "PUB $JS.API."
	delays := []time.Duration{0, memcluster.DefaultDelay * 3 / 2, memcluster.DefaultDelay * 5 / 2}
	if natstest.Quick() {
		request = newHistory + " "
		delays = delays[:1]
	}
	for _, delay := range delays {
		for step, reached := int64(1), true; reached; step++ {
			reached = false
			t.Run(fmt.Sprintf("%v after request %d", delay, step), func(t *testing.T) {
				memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
					var requests atomic.Int64
					dialer := tappedDialer{link: c.Link(int(step) % memcluster.Size).Link, onWrite: func(p []byte) {
						count := int64(bytes.Count(p, []byte(request)))
						if total := requests.Add(count); total-count < step && step <= total {
							time.AfterFunc(delay, c.StepDownMeta)
						}
					}}
					var warnings historyWarnings

					node := natstest.Must(fabric.Join(within(t, time.Minute), fabric.Config{
						Cluster: "c", PID: "a", URL: memcluster.URLs, Logger: warnings.logger(),
						NATS: []nats.Option{nats.SetCustomDialer(dialer), nats.SkipHostLookup()},
					}))(t)
					defer node.Leave(t.Context())
					time.Sleep(time.Second) // later requests are periodic ones
					reached = requests.Load() >= step
					time.Sleep(15 * time.Second)

					checkFullHistory(t, c.Connect(0))
					if got := warnings.Load(); got != 0 {
						t.Errorf("%d warnings about the history, want none", got)
					}
				})
			})
		}
	}
}

func TestRefusedHistoryWarnsOnce(t *testing.T) {
	natstest.Medium(t)
	deny := func(verb string) func(*natstest.Server) {
		return func(s *natstest.Server) {
			s.Tune(func(o *server.Options) {
				denied := &server.SubjectPermission{Deny: []string{"$JS.API.STREAM." + verb + "." + newHistory}}
				o.Users = []*server.User{{Username: "a", Permissions: &server.Permissions{Publish: denied}}}
				o.NoAuthUser = "a"
			})
			s.Restart()
		}
	}
	reply := func(verb string, code int, description string) func(*natstest.Server) {
		return func(s *natstest.Server) {
			s.Intercept("$JS.API.STREAM."+verb+"."+newHistory, func([]byte) []byte {
				return fmt.Appendf(nil, `{"error":{"code":500,"err_code":%d,"description":%q}}`, code, description)
			})
		}
	}
	// A denied request gets no reply, so it takes one timeout.
	const atOnce = 1500 * time.Millisecond
	for _, tt := range []struct {
		name   string
		refuse func(*natstest.Server)
		within time.Duration
	}{
		{"no permission to read", deny("INFO"), atOnce},
		{"no permission to create", deny("CREATE"), atOnce},
		{"no permission to update", deny("UPDATE"), atOnce},
		{"no storage", reply("CREATE", 10047, "insufficient storage resources available"), atOnce},
		{"no storage to update", reply("UPDATE", 10047, "insufficient storage resources available"), atOnce},
		{"no storage in a cluster", reply("CREATE", 10005, "no suitable peers for placement, insufficient storage"), atOnce},
		{"a server stays offline", reply("CREATE", 10005, "no suitable peers for placement, peer offline"), time.Minute},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			tt.refuse(s)
			var warnings historyWarnings
			node := join(t, s, "a", func(c *fabric.Config) { c.Logger = warnings.logger() })

			time.Sleep(tt.within)
			if got := warnings.Load(); got != 1 {
				t.Errorf("%d warnings after %v, want 1", got, tt.within)
			}

			time.Sleep(time.Minute)
			natstest.Check(t, node.Leave(t.Context()))
			if got := warnings.Load(); got != 1 {
				t.Errorf("%d warnings after Leave, want 1", got)
			}
		})
	}
}

func TestLeaveDoesNotWaitForARetryOfTheHistory(t *testing.T) {
	natstest.Medium(t)
	for _, verb := range []string{"CREATE", "UPDATE"} {
		natstest.RunBubble(t, verb, func(t *testing.T, s *natstest.Server) {
			s.Intercept("$JS.API.STREAM."+verb+"."+newHistory, func([]byte) []byte {
				return []byte(`{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`)
			})
			var warnings historyWarnings
			node := join(t, s, "a", func(c *fabric.Config) { c.Logger = warnings.logger() })
			time.Sleep(time.Second)

			began := time.Now()
			natstest.Check(t, node.Leave(t.Context()))

			if got, limit := time.Since(began), 100*time.Millisecond; got > limit {
				t.Errorf("Leave took %v, want at most %v", got, limit)
			}
			if got := warnings.Load(); got != 1 {
				t.Errorf("%d warnings about the history, want 1", got)
			}
		})
	}
}
