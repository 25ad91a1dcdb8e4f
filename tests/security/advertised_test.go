package security

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A client lists seedAddr, whose server advertises otherAddr. Both exist only in a memoryNetwork.
const seedAddr, otherAddr = "127.0.0.1:1", "127.0.0.1:2"

var advertisesOther = map[string]any{"connect_urls": []string{seedAddr, otherAddr}}

// A memoryNetwork is a dialer that leads to servers in this process, and adds fields to their
// greetings.
type memoryNetwork struct {
	mu    sync.Mutex
	hosts map[string]*memoryHost
}

type memoryHost struct {
	server   nats.InProcessConnProvider
	greeting map[string]any
	sockets  []net.Conn
	logins   atomic.Int32
}

// up makes a server reachable at address.
func (n *memoryNetwork) up(address string, s nats.InProcessConnProvider, greeting map[string]any) *memoryHost {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.hosts == nil {
		n.hosts = map[string]*memoryHost{}
	}
	n.hosts[address] = &memoryHost{server: s, greeting: greeting}
	return n.hosts[address]
}

// down closes the connections to address, and refuses new ones.
func (n *memoryNetwork) down(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, socket := range n.hosts[address].sockets {
		socket.Close()
	}
	delete(n.hosts, address)
}

func (n *memoryNetwork) Dial(_, address string) (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	host := n.hosts[address]
	if host == nil {
		return nil, syscall.ECONNREFUSED
	}

	socket, err := host.server.InProcessConn()
	if err != nil {
		return nil, err
	}
	host.sockets = append(host.sockets, socket)
	return &greetedConn{Conn: socket, host: host, lines: bufio.NewReader(socket)}, nil
}

// SkipTLSHandshake lets a server claim TLS in its greeting, without a certificate that the system
// trusts.
func (*memoryNetwork) SkipTLSHandshake() bool { return true }

// A greetedConn changes each INFO of its server, and counts the logins.
type greetedConn struct {
	net.Conn
	host   *memoryHost
	lines  *bufio.Reader
	unread []byte
}

func (c *greetedConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		line, err := c.lines.ReadBytes('\n')
		if len(line) == 0 {
			return 0, err
		}
		c.unread = line

		var info map[string]any
		if args, ok := bytes.CutPrefix(line, []byte("INFO ")); ok && json.Unmarshal(args, &info) == nil {
			maps.Copy(info, c.host.greeting)
			c.unread = fmt.Appendf(nil, "INFO %s\r\n", must(json.Marshal(info)))
		}
	}

	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (c *greetedConn) Write(p []byte) (int, error) {
	if bytes.HasPrefix(p, []byte("CONNECT ")) {
		c.host.logins.Add(1)
	}
	return c.Conn.Write(p)
}

func (n *memoryNetwork) config(url string, options ...nats.Option) fabric.Config {
	return fabric.Config{Cluster: "t", URL: url, NATS: append(options, nats.SetCustomDialer(n), nats.DontRandomize())}
}

// connect opens a plain connection, as the commands without a node do.
func (n *memoryNetwork) connect(t *testing.T, url string, options ...nats.Option) (*nats.Conn, error) {
	o := nats.GetDefaultOptions()
	o.Servers = conn.SplitURLs(url)
	for _, option := range n.config(url, options...).NATS {
		if option != nil {
			natstest.Check(t, option(&o))
		}
	}
	nc, err := conn.Connect(o)
	t.Cleanup(nc.Close)
	return nc, err
}

func join(t *testing.T, cfg fabric.Config) *fabric.Node {
	t.Helper()
	node := natstest.Must(fabric.Join(natstest.Within(t, nodetest.WaitTimeout), cfg))(t)
	t.Cleanup(func() { node.Leave(natstest.Within(t, time.Second)) })
	return node
}

func withJWT(token string) nats.Option {
	return nats.UserJWT(func() (string, error) { return token, nil }, func([]byte) ([]byte, error) { return []byte("signature"), nil })
}

func jwtWith(claims string) string {
	return "h." + base64.RawURLEncoding.EncodeToString([]byte(claims)) + ".s"
}

// logins are the ways in which a client can say who it is.
var logins = []struct {
	name, inURL string
	option      nats.Option
	isSecret    bool
}{
	{name: "a password", option: nats.UserInfo("u", "p"), isSecret: true},
	{name: "a password in the URL", inURL: "u:p@", isSecret: true},
	{name: "a password from a callback", option: nats.UserInfoHandler(func() (string, string) { return "u", "p" }), isSecret: true},
	{name: "a token", option: nats.Token("t"), isSecret: true},
	{name: "a token in the URL", inURL: "t@", isSecret: true},
	{name: "a token from a callback", option: nats.TokenHandler(func() string { return "t" }), isSecret: true},
	{name: "a bearer JWT", option: withJWT(jwtWith(`{"nats":{"bearer_token":true}}`)), isSecret: true},
	{name: "a token in place of a JWT", option: withJWT("opaque"), isSecret: true},
	{name: "a JWT that needs a signature", option: withJWT(jwtWith(`{"nats":{}}`))},
	{name: "no login"},
}

func TestSecretGoesToNoAdvertisedAddress(t *testing.T) {
	for _, login := range logins {
		natstest.RunBubble(t, login.name, func(t *testing.T, s *natstest.Server) {
			var network memoryNetwork
			network.up(seedAddr, s.Provider(), advertisesOther)
			other := network.up(otherAddr, s.Provider(), nil)
			url := "nats://" + login.inURL + seedAddr

			natstest.Must(network.connect(t, url, login.option))(t)
			cfg := network.config(url, login.option)
			cfg.Passive = true
			join(t, cfg)

			network.down(seedAddr)
			time.Sleep(10 * time.Second)
			want := int32(2)
			if login.isSecret {
				want = 0
			}
			if got := other.logins.Load(); got != want {
				t.Errorf("the advertised server has got %d logins, want %d", got, want)
			}
		})
	}
}

// nats.go tries the addresses in a greeting at once if that server refuses the login.
func TestRefusedSecretGoesToNoAdvertisedAddress(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Reload(func(o *server.Options) { o.Authorization = "new" })
		var network memoryNetwork
		network.up(seedAddr, s.Provider(), advertisesOther)
		other := network.up(otherAddr, s.Provider(), nil)

		if _, err := network.connect(t, seedAddr, nats.Token("old")); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("got %v, want %v", err, nats.ErrAuthorization)
		}
		if got := other.logins.Load(); got != 0 {
			t.Errorf("the advertised server has got %d logins, want none", got)
		}
	})
}

func TestRequiredTLSHoldsForLaterConnections(t *testing.T) {
	withTLS := map[string]any{"tls_required": true}
	for name, tt := range map[string]struct {
		next map[string]any
		want int32
	}{
		"the next server has TLS":  {withTLS, 1},
		"the next server has none": {nil, 0},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var network memoryNetwork
			network.up(seedAddr, s.Provider(), withTLS)
			next := network.up(otherAddr, s.Provider(), tt.next)
			var connects, closes atomic.Int32
			nc := natstest.Must(network.connect(t, seedAddr+","+otherAddr, nats.Token("t"),
				nats.ConnectHandler(func(*nats.Conn) { connects.Add(1) }), nats.ClosedHandler(func(*nats.Conn) { closes.Add(1) })))(t)
			if nc.Opts.IgnoreDiscoveredServers {
				t.Error("the connection ignores advertised addresses, want it to follow them over TLS")
			}

			network.down(seedAddr)
			time.Sleep(10 * time.Second)
			if got := next.logins.Load(); got != tt.want {
				t.Errorf("the next server has got %d logins, want %d", got, tt.want)
			}
			if connects.Load() != 1 || closes.Load() != 0 {
				t.Errorf("the handlers saw %d connects and %d closes, want 1 and 0", connects.Load(), closes.Load())
			}
		})
	}
}

func TestJoinRefusesASecretWithOneServerOfACluster(t *testing.T) {
	token := nats.Token("t")
	overTLS := map[string]any{"connect_urls": []string{seedAddr, otherAddr}, "tls_required": true}
	for _, tt := range []struct {
		name        string
		greeting    map[string]any
		tune        func(*fabric.Config)
		options     []nats.Option
		wantRefusal bool
	}{
		{name: "a member", greeting: advertisesOther, options: []nats.Option{token}, wantRefusal: true},
		{
			name: "a guest", greeting: advertisesOther, options: []nats.Option{token}, wantRefusal: true,
			tune: func(c *fabric.Config) { c.Guest = true },
		},
		{
			name: "a secret only for the bucket", greeting: advertisesOther, wantRefusal: true,
			tune: func(c *fabric.Config) { c.Control = append([]nats.Option{token}, c.NATS...) },
		},

		{name: "all servers are listed", greeting: advertisesOther, options: []nats.Option{token}, tune: func(c *fabric.Config) { c.URL += "," + otherAddr }},
		{name: "TLS", greeting: overTLS, options: []nats.Option{token}},
		{name: "discovered servers are ignored", greeting: advertisesOther, options: []nats.Option{token, nats.IgnoreDiscoveredServers()}},
		{name: "it never reconnects", greeting: advertisesOther, options: []nats.Option{token, nats.NoReconnect()}},
		{name: "no lease", greeting: advertisesOther, options: []nats.Option{token}, tune: func(c *fabric.Config) { c.Passive = true }},
		{name: "no secret", greeting: advertisesOther},
		{name: "a standalone server", options: []nats.Option{token}},
		{name: "all advertise the listed address", greeting: map[string]any{"connect_urls": []string{seedAddr}}, options: []nats.Option{token}},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			var network memoryNetwork
			network.up(seedAddr, s.Provider(), tt.greeting)
			cfg := network.config(seedAddr, tt.options...)
			if tt.tune != nil {
				tt.tune(&cfg)
			}

			err := nodetest.TryJoin(natstest.Within(t, nodetest.WaitTimeout), cfg)
			if tt.wantRefusal {
				checkSeedRefusal(t, err)
			} else {
				natstest.Check(t, err)
			}
		})
	}
}

func checkSeedRefusal(t *testing.T, err error) {
	t.Helper()
	// A caller may retry after ErrConnect, and the command advises starting a server.
	if !errors.Is(err, fabric.ErrConfig) || errors.Is(err, fabric.ErrConnect) {
		t.Fatalf("Join = %v, want only ErrConfig", err)
	}
	for _, want := range []string{"list all servers", "use TLS", "--ignore-discovered"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("Join = %v, want %q in it", err, want)
		}
	}
}

// These are real servers with routes, so the greeting is their own. They need no JetStream, because
// the refusal comes first.
func TestJoinRefusesOneServerOfARealCluster(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	var first *server.Server
	for range 2 {
		o := &server.Options{
			Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true, Authorization: "t",
			Cluster:   server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: server.RANDOM_PORT},
			Websocket: server.WebsocketOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoTLS: true},
		}
		if first != nil {
			o.Routes = server.RoutesFromStr("nats://" + first.ClusterAddr().String())
		}
		s := natstest.Must(server.NewServer(o))(t)
		s.Start()
		t.Cleanup(s.Shutdown)
		natstest.Eventually(t, "the server", func() bool { return s.ReadyForConnections(time.Second) })
		if first == nil {
			first = s
		}
	}

	for _, url := range []string{first.ClientURL(), first.WebsocketURL()} {
		nc := natstest.Dial(t, url, nats.Token("t"))
		natstest.Eventually(t, "an advertised address", func() bool { return len(nc.DiscoveredServers()) > 0 })

		cfg := fabric.Config{Cluster: "t", URL: url, NATS: []nats.Option{nats.Token("t")}}
		checkSeedRefusal(t, nodetest.TryJoin(natstest.Within(t, 20*time.Second), cfg))
	}
}

func TestLearnedAddressGivesNoSecondBucket(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name                  string
		hasNamesake, borrowed bool
	}{
		{name: "an empty server"},
		{name: "a server with a fabric of that name", hasNamesake: true},
		{name: "an empty server, and Config.Conn", borrowed: true},
		{name: "a server with a fabric of that name, and Config.Conn", hasNamesake: true, borrowed: true},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, own *natstest.Server) {
			unrelated := natstest.Start(t, func(o *server.Options) { o.DontListen = true })
			if tt.hasNamesake {
				natstest.Check(t, nodetest.TryJoin(t.Context(), fabric.Config{Cluster: "t", Conn: unrelated.Connect()}))
				time.Sleep(time.Second) // the buckets differ in their time of creation
			}
			var network memoryNetwork
			network.up(seedAddr, own.Provider(), advertisesOther)
			network.up(otherAddr, unrelated.Provider(), nil)

			cfg := network.config(seedAddr)
			if tt.borrowed {
				cfg = fabric.Config{Cluster: "t", Conn: natstest.Must(network.connect(t, seedAddr, nats.MaxReconnects(-1)))(t)}
			}
			var warned atomic.Bool
			cfg.Logger = natstest.OnLog(func(r slog.Record) {
				if r.Level == slog.LevelWarn && strings.Contains(r.Message, "waiting for a listed server") {
					warned.Store(true)
				}
			})
			node := join(t, cfg)

			network.down(seedAddr)
			time.Sleep(time.Minute)
			if left := node.LeaseLeft(); left > 0 {
				t.Errorf("at the unrelated server, the node has a lease of %v, want none", left)
			}
			_, err := natstest.JetStream(t, unrelated.Connect()).Stream(t.Context(), nodetest.Bucket)
			if !tt.hasNamesake && !errors.Is(err, jetstream.ErrStreamNotFound) {
				t.Errorf("reading a bucket at the unrelated server gives %v, want %v", err, jetstream.ErrStreamNotFound)
			}
			if !warned.Load() {
				t.Error("the node has not warned, want it to say what it waits for")
			}

			// The node returns by itself, unless the connection is the program's.
			network.up(seedAddr, own.Provider(), advertisesOther)
			if tt.borrowed {
				network.down(otherAddr)
			}
			natstest.Eventually(t, "a lease at the listed server", func() bool { return node.LeaseLeft() > 0 })
		})
	}
}

func TestLearnedAddressGetsNoDurableMessage(t *testing.T) {
	natstest.Medium(t)
	for name, sendsBefore := range map[string]bool{"the first message": false, "a later message": true} {
		natstest.RunBubble(t, name, func(t *testing.T, own *natstest.Server) {
			unrelated := natstest.Start(t, func(o *server.Options) { o.DontListen = true })
			var network memoryNetwork
			network.up(seedAddr, own.Provider(), advertisesOther)
			network.up(otherAddr, unrelated.Provider(), nil)
			nc := natstest.Must(network.connect(t, seedAddr, nats.MaxReconnects(-1)))(t)
			node := join(t, fabric.Config{Cluster: "t", PID: "a", Conn: nc, Mode: fabric.Durable, Logger: natstest.Logger(t, "node")})
			send := func() error { return node.Send(natstest.Within(t, 10*time.Second), "a", []byte("order")) }
			if sendsBefore {
				natstest.Check(t, send())
			}

			network.down(seedAddr)
			natstest.Eventually(t, "the unrelated server", func() bool { return conn.IsAtLearnedAddress(nc) })
			if err := send(); err == nil {
				t.Error("Send = nil at the unrelated server, want an error")
			}
			account := natstest.Must(natstest.JetStream(t, unrelated.Connect()).AccountInfo(t.Context()))(t)
			if account.Streams != 0 {
				t.Errorf("the unrelated server has %d streams, want none", account.Streams)
			}

			// A peer that has the bucket may be reached at the same address.
			network.down(otherAddr)
			network.up(otherAddr, own.Provider(), nil)
			time.Sleep(time.Minute)
			natstest.Check(t, send())
		})
	}
}

const mailStream, mailSubjects = "fab_t_production_mail", "fab.t.production.d.>"

// startNamesake starts an unrelated server with a fabric of the same name, in which one message
// waits in the mailbox of a.
func startNamesake(t *testing.T) *natstest.Server {
	s := natstest.Start(t, func(o *server.Options) { o.DontListen = true })
	cfg := fabric.Config{Cluster: "t", PID: "other", Conn: s.Connect(), Mode: fabric.Durable}
	sender := join(t, cfg)
	natstest.Check(t, fabric.CreateMailboxes(t.Context(), cfg, "a"))
	natstest.Check(t, sender.Send(t.Context(), "a", []byte("unrelated")))
	natstest.Check(t, sender.Leave(t.Context()))
	time.Sleep(time.Second) // the fabrics differ in their time of creation
	return s
}

func TestNamesakeAtALearnedAddressHandlesNoMail(t *testing.T) {
	natstest.Medium(t)
	run := func(t *testing.T, seed, peer nats.InProcessConnProvider) {
		unrelated := startNamesake(t)
		var network memoryNetwork
		network.up(seedAddr, seed, advertisesOther)
		network.up(otherAddr, unrelated.Provider(), nil)
		joinAs := func(pid fabric.PID, tune func(*fabric.Config)) *fabric.Node {
			cfg := network.config(seedAddr)
			cfg.PID, cfg.Mode, cfg.Logger = pid, fabric.Durable, natstest.Logger(t, string(pid))
			tune(&cfg)
			return join(t, cfg)
		}
		a := joinAs("a", func(c *fabric.Config) { // it cannot move on, and has a reconnect buffer
			c.URL, c.NATS = "", nil
			c.Conn = natstest.Must(network.connect(t, seedAddr, nats.MaxReconnects(-1)))(t)
			c.Mailbox.On = true
		})
		senders := []*fabric.Node{
			a,
			joinAs("member", func(*fabric.Config) {}),
			joinAs("passive", func(c *fabric.Config) { c.Passive = true }),
		}

		network.down(seedAddr)
		for _, n := range senders {
			for range 5 {
				time.Sleep(time.Second)
				if err := n.Send(natstest.Within(t, time.Second), "a", []byte("lost")); err == nil {
					t.Errorf("Send of %s = nil at the unrelated server, want an error", n.PID())
				}
			}
		}
		stream := natstest.Stream(t, natstest.JetStream(t, unrelated.Connect()), mailStream)
		if got := stream.CachedInfo().State.Msgs; got != 1 {
			t.Errorf("the unrelated server has %d messages, want only its own", got)
		}
		if got := natstest.Must(stream.Consumer(t.Context(), "mb-a"))(t).CachedInfo().Delivered.Consumer; got != 0 {
			t.Errorf("the unrelated server has delivered %d messages, want none", got)
		}

		// The same address now leads to the node's own fabric.
		network.down(otherAddr)
		network.up(otherAddr, peer, nil)
		time.Sleep(time.Minute)
		for _, n := range senders {
			natstest.Check(t, n.Send(t.Context(), "a", []byte("order")))
			m := natstest.Must(a.Receive(natstest.Within(t, time.Second)))(t)
			if string(m.Data) != "order" {
				t.Errorf("a has received %q, want the order of %s", m.Data, n.PID())
			}
			natstest.Check(t, m.Done(t.Context(), nil))
		}
	}

	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) { run(t, s.Provider(), s.Provider()) })
	t.Run("three servers", func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) { run(t, c.Link(0), c.Link(1)) })
	})
}

// If a connection breaks during a publish, nats.go can send that to the next server. The test does
// so itself. The node's own stream never replies.
func TestNamesakeCannotConfirmAnEarlierWrite(t *testing.T) {
	natstest.Medium(t)
	for name, delay := range map[string]time.Duration{"during the attempt": 0, "after the attempt": 5 * time.Second} {
		natstest.RunBubble(t, name, func(t *testing.T, own *natstest.Server) {
			unrelated := startNamesake(t)
			var network memoryNetwork
			network.up(seedAddr, own.Provider(), advertisesOther)
			network.up(otherAddr, unrelated.Provider(), nil)
			nc := natstest.Must(network.connect(t, seedAddr, nats.MaxReconnects(-1)))(t)
			node := join(t, fabric.Config{Cluster: "t", PID: "b", Conn: nc, Mode: fabric.Durable, Logger: natstest.Logger(t, "b")})
			natstest.Check(t, node.Send(t.Context(), "a", []byte("creates the streams")))

			admin := own.Connect()
			js := natstest.JetStream(t, admin)
			muted := natstest.Stream(t, js, mailStream).CachedInfo().Config
			muted.NoAck = true
			natstest.UpdateStream(t, js, muted)
			writes := natstest.Must(admin.SubscribeSync(mailSubjects))(t)
			natstest.Check(t, admin.Flush())

			sent := natstest.Go(func() error { return node.Send(natstest.Within(t, 30*time.Second), "a", []byte("order")) })
			write := natstest.Must(writes.NextMsg(time.Second))(t)
			network.down(seedAddr)
			natstest.Eventually(t, "the unrelated server", func() bool { return conn.IsAtLearnedAddress(nc) })
			time.Sleep(delay)
			natstest.Check(t, unrelated.Connect().PublishMsg(write))
			time.Sleep(time.Second)
			network.up(seedAddr, own.Provider(), advertisesOther)
			network.down(otherAddr)

			if err := <-sent; !errors.Is(err, fabric.ErrUnknownOutcome) {
				t.Errorf("Send = %v, want ErrUnknownOutcome", err)
			}
		})
	}
}

// A passive node never learns of a new bucket.
func TestPassiveNodeKnowsItsMailAtALearnedAddress(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var network memoryNetwork
		network.up(seedAddr, s.Provider(), advertisesOther)
		network.up(otherAddr, s.Provider(), nil)
		direct := fabric.Config{Cluster: "t", Conn: s.Connect()}
		natstest.Check(t, nodetest.TryJoin(t.Context(), direct))
		natstest.Check(t, fabric.CreateMailboxes(t.Context(), direct, "a"))
		cfg := network.config(seedAddr)
		cfg.Passive, cfg.Mode = true, fabric.Durable
		node := join(t, cfg)
		natstest.Check(t, node.Send(t.Context(), "a", []byte("before")))

		natstest.DeleteStream(t, natstest.JetStream(t, direct.Conn), nodetest.Bucket)
		network.down(seedAddr)
		time.Sleep(5 * time.Second)

		natstest.Check(t, node.Send(t.Context(), "a", []byte("after")))
	})
}

func TestLostBucketIsReplacedFromALearnedAddress(t *testing.T) {
	natstest.Medium(t)
	run := func(t *testing.T, seed, peer nats.InProcessConnProvider, admin *nats.Conn) {
		var network memoryNetwork
		network.up(seedAddr, seed, advertisesOther)
		other := network.up(otherAddr, peer, nil)
		node := join(t, network.config(seedAddr))

		// With its own bucket, the node works at the learned address.
		network.down(seedAddr)
		time.Sleep(30 * time.Second)
		if other.logins.Load() != 1 || node.LeaseLeft() == 0 {
			t.Fatalf("the peer has got %d logins, and the lease is %v; want one, and a lease", other.logins.Load(), node.LeaseLeft())
		}

		network.up(seedAddr, seed, advertisesOther)
		js := natstest.JetStream(t, admin)
		natstest.DeleteStream(t, js, nodetest.Bucket)
		time.Sleep(time.Minute)
		natstest.Stream(t, js, nodetest.Bucket)
		if node.LeaseLeft() == 0 {
			t.Error("the node has no lease, want one in the new bucket")
		}
	}

	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) { run(t, s.Provider(), s.Provider(), s.Connect()) })
	t.Run("three servers", func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) { run(t, c.Link(0), c.Link(1), c.Connect(2)) })
	})
}
