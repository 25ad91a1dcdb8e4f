package embedded_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/embedded/internal/detector"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// bucketStream is the stream of createReplicatedBucket.
const bucketStream = "KV_B"

func connectAsSystem(t *testing.T, s *embedded.Server) *nats.Conn {
	t.Helper()
	return connect(t, s, nats.UserInfo(servercreds.SystemUser, ""))
}

// awaitSettledGroup waits until all servers agree on the term and the leader of the bucket's Raft
// group. It returns the group's name, and the state of the first server's replica.
func awaitSettledGroup(t *testing.T, srvs []*embedded.Server) (name string, first server.RaftzGroup) {
	t.Helper()
	natstest.Eventually(t, "a leader that all replicas follow", func() bool {
		name, first = embedded.RaftGroupOf(srvs[0], bucketStream)
		return !slices.ContainsFunc(srvs, func(s *embedded.Server) bool {
			_, g := embedded.RaftGroupOf(s, bucketStream)
			return g.Leader == "" || g.Leader != first.Leader || g.PTerm != first.Term
		})
	})
	return name, first
}

// TestVoteRequestStartsAnElection pins nats-server's private vote request. If it fails with a new
// version of nats-server, compare vote_request.go with that version's raft.go.
func TestVoteRequestStartsAnElection(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	if embedded.CheckServerVersion(server.VERSION) != nil {
		t.Errorf("early elections are off with nats-server %s; if the rest of this test passes, update testedServerMinor", server.VERSION)
	}
	cfgs := memberConfigs(t)
	for i := range cfgs {
		cfgs[i].NoEarlyElections = true // only the test sends requests
	}
	srvs := startAll(t, cfgs)
	kv := createReplicatedBucket(t, connect(t, srvs[0]))
	put(t, kv, "before")
	system := connectAsSystem(t, srvs[0])
	group, before := awaitSettledGroup(t, srvs)

	// requestVotes checks that all three replicas refuse. A reply has the term, the ID and flags.
	requestVotes := func(term uint64) {
		t.Helper()
		replies := natstest.Must(system.SubscribeSync(nats.NewInbox()))(t)
		natstest.Check(t, system.PublishRequest(embedded.VoteSubject(group), replies.Subject, embedded.VoteRequest(term, before.ID)))
		for range srvs {
			reply := natstest.Must(replies.NextMsg(time.Minute))(t).Data
			if len(reply) != 17 || reply[16]&1 != 0 {
				t.Fatalf("a replica replies %x, want a refusal", reply)
			}
		}
	}

	// Without the request, no replica would campaign within 4 s.
	requestVotes(before.Term + 1)
	ctx := natstest.Within(t, 3500*time.Millisecond)
	natstest.Eventually(t, "a campaign", func() bool {
		_, g := embedded.RaftGroupOf(srvs[0], bucketStream)
		if g.Term < before.Term+2 && ctx.Err() != nil {
			t.Fatal("no replica has campaigned before its ordinary timeout")
		}
		return g.Term >= before.Term+2
	})
	put(t, kv, "after")

	_, elected := awaitSettledGroup(t, srvs)
	requestVotes(elected.Term)
	if _, g := embedded.RaftGroupOf(srvs[0], bucketStream); g.Term != elected.Term || g.Leader != elected.Leader {
		t.Errorf("a request for the current term gives term %d and leader %q, want %d and %q", g.Term, g.Leader, elected.Term, elected.Leader)
	}
}

// TestClientsCannotStartElections sends a vote request and a report with a client's credentials.
func TestClientsCannotStartElections(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	srvs := startAll(t, memberConfigs(t))
	client := dial(t, srvs[0].ClientURL())
	client.SetErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}) // the server reports the vote request
	put(t, createReplicatedBucket(t, client), "v")
	group, replica := awaitSettledGroup(t, srvs)

	login := natstest.Must(url.Parse(srvs[0].ClientURL()))(t)
	password, _ := login.User.Password()
	for _, guess := range []string{password, ""} {
		nc, err := nats.Connect(srvs[0].Addr(), nats.UserInfo(servercreds.SystemUser, guess))
		nc.Close()
		if !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("a client's login as the system user gives %v, want %v", err, nats.ErrAuthorization)
		}
	}

	// The system account receives its own messages, so the subjects are right, and none of the client's.
	system, sender := connectAsSystem(t, srvs[0]), connectAsSystem(t, srvs[0])
	for subject, data := range map[string][]byte{
		embedded.VoteSubject(group): embedded.VoteRequest(replica.Term, replica.ID),
		embedded.ReportSubject:      []byte(`{"from":"n2","missing":["n3"]}`),
	} {
		sub := natstest.Must(system.SubscribeSync(subject))(t)
		natstest.Check(t, system.Flush())
		natstest.Check(t, client.PublishRequest(subject, "client", data))
		natstest.Check(t, client.Flush())
		natstest.Check(t, sender.PublishRequest(subject, "system", data))

		for from := ""; from != "system"; {
			from = natstest.Must(sub.NextMsg(time.Minute))(t).Reply
			if from == "client" {
				t.Errorf("the client's message on %s has reached the system account", subject)
			}
		}
	}
}

// TestMonitorSurvivesRestart also checks that NoEarlyElections turns the monitor off.
func TestMonitorSurvivesRestart(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	cfgs[1].NoEarlyElections = true
	file := filepath.Join(t.TempDir(), "nats.conf")
	natstest.Check(t, os.WriteFile(file, []byte("max_connections: 100\n"), 0o600))
	cfgs[0].Options = func(o *server.Options) { natstest.Check(t, o.ProcessConfigFile(file)) }
	srvs := startAll(t, cfgs)
	natstest.Check(t, srvs[0].Restart(testContext(t)))
	natstest.Eventually(t, "a healthy server", func() bool { return srvs[0].Health() == nil })
	natstest.Eventually(t, "heartbeats between n1 and n3", func() bool {
		return embedded.CountHeartbeatReceivers(srvs[0]) == 1 && embedded.CountHeartbeatReceivers(srvs[2]) == 1
	})

	// A reload would remove the account of the heartbeats, so it must be refused.
	reload := natstest.Must(connectAsSystem(t, srvs[0]).Request("$SYS.REQ.SERVER."+connect(t, srvs[0]).ConnectedServerId()+".RELOAD", nil, time.Minute))(t)
	if !strings.Contains(string(reload.Data), `"error"`) {
		t.Errorf("a reload gives %s, want an error", reload.Data)
	}
	put(t, createReplicatedBucket(t, connect(t, srvs[0])), "the clients' account has JetStream")

	system := connectAsSystem(t, srvs[1])
	reports := natstest.Must(system.SubscribeSync(embedded.ReportSubject))(t)
	natstest.Check(t, system.Flush())
	shutdown(t, srvs[2])

	for count := 0; count < 5; {
		var r detector.Report
		natstest.Check(t, json.Unmarshal(natstest.Must(reports.NextMsg(time.Minute))(t).Data, &r))
		if r.From == "n2" {
			t.Fatalf("a server with NoEarlyElections reports %v", r.Missing)
		}
		if r.From == "n1" && slices.Contains(r.Missing, "n3") {
			count++
		}
	}
}

// TestMonitorMeasuresDelays gives a monitor late ticks and a distant peer.
func TestMonitorMeasuresDelays(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	var log logRecorder
	cfgs := memberConfigs(t)
	cfgs[0].NoEarlyElections = true // the test runs its monitor
	cfgs[0].Logger = log.logger()
	routeThroughProxy(t, cfgs, 0, 1).Delay(60 * time.Millisecond)
	routeThroughProxy(t, cfgs, 1, 0).Delay(60 * time.Millisecond)
	srvs := startAll(t, cfgs)
	if _, ok := embedded.MonitoredGroups(srvs[0])["_meta_"]; !ok {
		t.Error("the metadata group gets no early elections")
	}

	ticks := make(chan time.Time)
	var monitor sync.WaitGroup
	monitor.Go(func() { embedded.RunPeerMonitor(t.Context(), srvs[0], ticks) })
	t.Cleanup(monitor.Wait)
	tickUntil := func(what string, ok func() bool) {
		t.Helper()
		natstest.Eventually(t, what, func() bool {
			ticks <- (<-time.After(detector.TickInterval)).Add(-time.Second)
			return ok()
		})
	}
	tickUntil("starvation and distance in the log", func() bool {
		return len(log.containing("starved=true")) > 0 && len(log.containing("distant=true")) > 0
	})

	var reported atomic.Bool
	natstest.Subscribe(t, connectAsSystem(t, srvs[0]), embedded.ReportSubject, func(m *nats.Msg) {
		if string(m.Data) == `{"from":"n1","missing":["n3"],"starved":true}` {
			reported.Store(true)
		}
	})
	shutdown(t, srvs[2])
	tickUntil("the report of a starved server", reported.Load)
}

// TestLargeMessagesStartNoElection keeps the routes of Raft and of the clients busy for 2.5 s,
// with one message each. The sender must not even be missed. If that fails with a new version of
// nats-server, check which route the account of the heartbeats gets.
func TestLargeMessagesStartNoElection(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	for _, link := range [][2]int{{0, 1}, {1, 0}} {
		routeThroughProxy(t, cfgs, link[0], link[1]).Rate(400_000)
	}
	srvs := startAll(t, cfgs)
	natstest.Eventually(t, "heartbeats", func() bool { return embedded.CountHeartbeatReceivers(srvs[0]) == 2 })

	senders := []*nats.Conn{connect(t, srvs[0]), connectAsSystem(t, srvs[0])}
	for i, receiver := range []*nats.Conn{connect(t, srvs[1]), connectAsSystem(t, srvs[1])} {
		natstest.Subscribe(t, receiver, "large", func(m *nats.Msg) { m.Respond(nil) })
		retry(t, "reach the receiver", time.Second, func(ctx context.Context) error {
			_, err := senders[i].RequestWithContext(ctx, "large", nil)
			return err
		})
	}
	var missed atomic.Int64
	natstest.Subscribe(t, connectAsSystem(t, srvs[1]), embedded.ReportSubject, func(m *nats.Msg) {
		if strings.HasPrefix(string(m.Data), `{"from":"n2","missing":["n1"`) {
			missed.Add(1)
		}
	})

	began := time.Now()
	var wg sync.WaitGroup
	for _, sender := range senders {
		wg.Go(func() {
			_, err := sender.Request("large", make([]byte, 1e6), time.Minute)
			if took := time.Since(began); err != nil || took < 2*time.Second {
				t.Errorf("the large message took %v, with the error %v; want over 2 s", took, err)
			}
		})
	}
	wg.Wait()
	if n := missed.Load(); n > 0 {
		t.Errorf("n2 has missed n1 at %d ticks, want none", n)
	}
}

// A logRecorder keeps the log of a server, each line with its attributes.
type logRecorder struct {
	mu    sync.Mutex
	lines []string
}

func (l *logRecorder) logger() *slog.Logger {
	return natstest.OnLog(func(r slog.Record) {
		if r.Level < slog.LevelInfo {
			return
		}
		parts := []string{r.Message}
		for attr := range r.Attrs {
			parts = append(parts, attr.String())
		}

		l.mu.Lock()
		defer l.mu.Unlock()
		l.lines = append(l.lines, strings.Join(parts, " "))
	})
}

func (l *logRecorder) containing(text string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.lines), func(line string) bool { return !strings.Contains(line, text) })
}

func TestSaysOnceThatEarlyElectionsAreOff(t *testing.T) {
	natstest.Gate(t)
	ownUsers := func(o *server.Options) { o.Users = []*server.User{{Username: "u", Password: "p"}} }
	files := newCertificateFiles(t)
	files.issue(t, "server")()
	withCertificates := func(c *embedded.Config) { requireCertificates(t, c, files) }
	for _, tt := range []struct {
		name   string
		change func(*embedded.Config)
		reason string // "" if there must be no warning
	}{
		{"default", func(*embedded.Config) {}, ""},
		{"own users", func(c *embedded.Config) { c.Options = ownUsers }, "its own accounts"},
		{"insecure", func(c *embedded.Config) { c.Insecure, c.Credentials = true, "" }, "insecure"},
		{"client certificates", withCertificates, ""},
		{"client certificates without the file", func(c *embedded.Config) { withCertificates(c); os.Remove(c.Credentials) }, ""},
		{"client certificates and Options", func(c *embedded.Config) { withCertificates(c); c.Options = limitStorage }, "client certificates"},
		{"turned off", func(c *embedded.Config) { c.Options, c.NoEarlyElections = ownUsers, true }, ""},
		{"standalone", func(c *embedded.Config) { c.Options, c.Routes, c.Listen = ownUsers, nil, "" }, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			var log logRecorder
			cfg := memberConfigs(t)[0]
			cfg.Logger = log.logger()
			tt.change(&cfg)
			srv := start(t, cfg)
			natstest.Check(t, srv.Restart(testContext(t)))
			wantOn := tt.reason == "" && len(cfg.Routes) > 0 && !cfg.NoEarlyElections
			if got, want := embedded.Metadata(srv)[replicas.EarlyElectionsKey] != "", wantOn; got != want {
				t.Errorf("the metadata announces early elections: %v, want %v", got, want)
			}

			got := log.containing("early elections are off")
			if tt.reason == "" && len(got) > 0 || tt.reason != "" && (len(got) != 1 || !strings.Contains(got[0], tt.reason)) {
				t.Errorf("warnings %q, want the reason %q once", got, tt.reason)
			}
		})
	}
}

func TestWarningsNeedNoLogger(t *testing.T) {
	natstest.Gate(t)
	out := captureDefaultLog(t)
	cfgs := memberConfigs(t)
	cfgs[0].Options = func(o *server.Options) { o.Users = []*server.User{{Username: "u", Password: "p"}} }
	cfgs[1] = memberConfigs(t)[0] // of another cluster
	cfgs[1].Options = func(o *server.Options) { o.MaxConn = 1 }
	ownUsers, full := start(t, cfgs[0]), start(t, cfgs[1])
	if err := ownUsers.AwaitCluster(natstest.Within(t, 6*time.Second)); !errors.Is(err, embedded.ErrNotFormed) {
		t.Errorf("AwaitCluster = %v, want %v", err, embedded.ErrNotFormed)
	}
	shutdown(t, ownUsers)
	shutdown(t, full)

	for _, want := range []string{"early elections are off, so", "early elections are off until", "waiting for the cluster"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the default log lacks %q:\n%s", want, out)
		}
	}
}

// TestBrokenLinkMovesLeaderships cuts the link between n1 and n3 while n1 leads a stream and its
// consumer. Both must move to n2 without an election among all three.
func TestBrokenLinkMovesLeaderships(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	var log logRecorder
	cfgs := memberConfigs(t)
	cfgs[0].Logger = log.logger()
	proxies := []*natstest.Proxy{routeThroughProxy(t, cfgs, 0, 2), routeThroughProxy(t, cfgs, 2, 0)}
	srvs := startAll(t, cfgs)

	nc := connect(t, srvs[1])
	put(t, createReplicatedBucket(t, nc), "before")
	js := natstest.JetStream(t, nc)
	var consumer jetstream.Consumer
	retry(t, "create the consumer", 5*time.Second, func(ctx context.Context) (err error) {
		consumer, err = js.CreateOrUpdateConsumer(ctx, bucketStream, jetstream.ConsumerConfig{Durable: "c"})
		return err
	})
	checkLeaders := func(ctx context.Context, want string) error {
		stream, err := js.Stream(ctx, bucketStream)
		if err != nil {
			return err
		}
		info, err := consumer.Info(ctx)
		if err != nil {
			return err
		}
		if s, c := stream.CachedInfo().Cluster.Leader, info.Cluster.Leader; s != want || c != want {
			return fmt.Errorf("%q leads the stream and %q the consumer, want %q", s, c, want)
		}
		return nil
	}
	retry(t, "move the leaders to n1", 5*time.Second, func(ctx context.Context) error {
		for _, api := range []string{"STREAM.LEADER.STEPDOWN.KV_B", "CONSUMER.LEADER.STEPDOWN.KV_B.c"} {
			nc.RequestWithContext(ctx, "$JS.API."+api, []byte(`{"placement":{"preferred":"n1"}}`))
		}
		return checkLeaders(ctx, "n1")
	})
	awaitSettledGroup(t, srvs)

	for _, p := range proxies {
		p.Cut()
		defer p.Heal()
	}
	natstest.Eventually(t, "a warning that names both servers", func() bool { return len(log.containing("server=n3 to=n2")) > 0 })

	// nats-server's own election would not begin within 3 s of the warning.
	ctx := natstest.Within(t, 2500*time.Millisecond)
	retry(t, "find the leaders on n2", 250*time.Millisecond, func(attempt context.Context) error {
		err := checkLeaders(attempt, "n2")
		if err != nil && ctx.Err() != nil {
			t.Fatal(err)
		}
		return err
	})
	put(t, createReplicatedBucket(t, connect(t, srvs[2])), "from the far end")
}

// A server that was cut off for long returns with a higher Raft term, which deposes the healthy
// leader. Without a vote request of a monitor, the election that follows takes up to 9 s.
func TestMonitorHelpsAfterALongCut(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	var proxies []*natstest.Proxy
	for healthy := range 2 {
		proxies = append(proxies, routeThroughProxy(t, cfgs, healthy, 2), routeThroughProxy(t, cfgs, 2, healthy))
	}
	srvs := startAll(t, cfgs)
	kv := createReplicatedBucket(t, connect(t, srvs[0]))
	put(t, kv, "before")
	group, _ := awaitSettledGroup(t, srvs)

	for _, p := range proxies {
		p.Cut()
		defer p.Heal()
	}
	time.Sleep(27 * time.Second) // until the monitors no longer act on the loss itself
	put(t, kv, "during")
	natstest.Eventually(t, "a higher term on the server that is cut off", func() bool {
		return bucketReplica(srvs[2]).Term > bucketReplica(srvs[0]).Term
	})

	system := connectAsSystem(t, srvs[0])
	requests := natstest.Must(system.SubscribeSync(embedded.VoteSubject(group)))(t)
	natstest.Check(t, system.Flush())
	for _, p := range proxies {
		p.Reset()
		p.Heal()
	}
	for fromMonitor := false; !fromMonitor; {
		request, err := requests.NextMsg(15 * time.Second)
		if err != nil {
			t.Fatalf("no monitor has sent a vote request: %v", err)
		}
		fromMonitor = strings.HasPrefix(request.Reply, nats.InboxPrefix)
	}
	awaitSettledGroup(t, srvs)
	put(t, kv, "after")
}

// routeThroughProxy makes the server from dial the server to through a proxy. The server from
// advertises an address on which nobody listens, so that its peers learn no way around their proxies.
func routeThroughProxy(t *testing.T, cfgs []embedded.Config, from, to int) *natstest.Proxy {
	t.Helper()
	proxy := natstest.NewProxy(t, cfgs[to].Listen, 1)
	unused := freeAddrs(t, 1)[0]
	otherRoutes := cfgs[from].Options
	cfgs[from].Options = func(o *server.Options) {
		if otherRoutes != nil {
			otherRoutes(o)
		}
		o.Routes[to].Host = proxy.Addr()
		o.Cluster.Advertise = unused
	}
	return proxy
}
