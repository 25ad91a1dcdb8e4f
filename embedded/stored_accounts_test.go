package embedded_test

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A storeCase describes the servers that write a stream, and the starts on copies of their stores.
type storeCase struct {
	name    string
	slow    bool
	servers int
	options func(*server.Options)
	login   nats.Option
	history func(*testing.T, []embedded.Config) // what happened to the stores before
	starts  []startCase
}

// A startCase says how a start differs from that of the servers that wrote the stores.
type startCase struct {
	name    string
	slow    bool
	servers int
	options func(*server.Options)
	killed  bool      // the stores were copied while their servers ran
	inner   bool      // StoreDir is the subdirectory "jetstream"
	edit    storeEdit // changes every store
	editOne storeEdit // changes the first store

	want     error
	advice   string // is in the error
	unserved bool   // the stream only stays on disk
	warning  string // the accounts that are reported as not loaded
}

type storeEdit func(t *testing.T, store string)

func TestStartIsRefusedOrKeepsItsStreams(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	const (
		sys      = "accounts { SYS { users: [{user: admin, password: p}] } }, system_account: SYS\n"
		shop     = "accounts { SYS {}, SHOP { jetstream: enabled, users: [{user: u, password: p}] } }\n"
		bank     = "accounts { SYS {}, BANK { jetstream: enabled, users: [{user: b, password: p}] } }\n"
		key      = "jetstream { key: example }\n"
		mappings = "mappings { old: new }\n"
		useSYS   = `has the system account "SYS"`
	)
	var (
		defaults     = func(*server.Options) {}
		password     = nats.UserInfo("u", "p")
		ofNATSServer = removing("embedded.lock", "member.json")
		unchanged    = []startCase{{name: "stopped", slow: true}, {name: "killed", killed: true}}
	)
	and := func(more ...startCase) []startCase { return append(more, unchanged...) }
	operator, operatorInGo, userJWT := newOperator(t)
	oldOperator, _, oldUserJWT := newOperator(t)
	besideBank := func(shopSettings string) func(*server.Options) {
		return fromConfig(t, strings.Replace(bank, "SYS {}", "SYS {}, SHOP { "+shopSettings+" }", 1)+"system_account: SYS")
	}
	leaf := fmt.Sprintf("leafnodes { remotes: [{url: %q}] }\n", "nats://"+freeAddrs(t, 1)[0])

	stores := []storeCase{
		{name: "standalone", servers: 1, starts: and(
			startCase{name: "inner", inner: true, want: embedded.ErrStore, advice: "(--store) to"},
			startCase{name: "inner of nats-server", inner: true, edit: ofNATSServer},
			startCase{name: "member on inner of nats-server", servers: 3, inner: true, edit: ofNATSServer, want: embedded.ErrStoreMode, advice: "migrate"},
			startCase{name: "store named jetstream", inner: true, edit: renaming("jetstream/$G", "jetstream/jetstream/$G")},
			startCase{name: "stray directories", edit: creating("uploads/streams/video", "$SYS/_js_/_meta_")},
			startCase{name: "lost+found", edit: addUnreadableLostAndFound},
			startCase{name: "another system account", options: fromConfig(t, sys)},
			startCase{name: "leaf node with a domain", options: fromConfig(t, leaf+"jetstream { domain: edge }")},
			startCase{name: "new accounts", options: fromConfig(t, shop), unserved: true, warning: "[$G]"},
			startCase{name: "new operator", options: operator, unserved: true, warning: "[$G]"},
		)},
		{name: "standalone with accounts", servers: 1, options: fromConfig(t, shop), login: password, starts: and(
			startCase{name: "no options", options: defaults, unserved: true, warning: "[SHOP]"},
			startCase{name: "plain leaf node", options: fromConfig(t, leaf+"jetstream: false"), unserved: true},
		)},
		{name: "cluster", servers: 3, starts: and(
			startCase{name: "SYS", options: fromConfig(t, sys), want: embedded.ErrStoreName, advice: `has the system account "$SYS"`},
			startCase{name: "SYS and mappings", options: fromConfig(t, sys+mappings), want: embedded.ErrStoreName},
			startCase{name: "SYS on inner", options: fromConfig(t, sys), inner: true, edit: ofNATSServer, want: embedded.ErrStoreName},
			startCase{name: "inner", inner: true, want: embedded.ErrStore},
			startCase{name: "standalone on inner", servers: 1, inner: true, edit: ofNATSServer, want: embedded.ErrStoreMode},
			startCase{name: "SYS and new accounts", options: fromConfig(t, shop+"system_account: SYS"), unserved: true, warning: "[$G]"},
			startCase{name: "inner with an unused list", inner: true, edit: both(ofNATSServer, creating("jetstream/SYS/_js_/_meta_")), slow: true},
			startCase{name: "unused list", edit: both(ofNATSServer, creating("jetstream/SYS/_js_/_meta_"))},
			startCase{name: "SYS with its directory", options: fromConfig(t, sys), edit: renaming("jetstream/$SYS", "jetstream/SYS"), slow: true},
			startCase{name: "new disk", editOne: both(removing("."), creating("lost+found", "uploads/streams/video")), slow: true},
			startCase{name: "killed after its record", editOne: removing("jetstream"), slow: true},
			startCase{name: "killed before its list", editOne: both(removing("jetstream"), creating("jetstream/$SYS")), slow: true},
			startCase{name: "killed with an empty list", editOne: both(removing("jetstream"), creating(metaGroupPath)), slow: true},
		)},
		{name: "SYS with an old list", servers: 3, options: fromConfig(t, sys), history: leaveEmptyList, starts: and(
			startCase{name: "no options", options: defaults, want: embedded.ErrStoreName, advice: useSYS},
			startCase{name: "no options, killed", options: defaults, killed: true, want: embedded.ErrStoreName, advice: useSYS},
			startCase{name: "no options, no old list", options: defaults, edit: removing("jetstream/$SYS"), want: embedded.ErrStoreName, advice: useSYS},
			startCase{name: "no options, inner", options: defaults, inner: true, edit: ofNATSServer, want: embedded.ErrStoreName, advice: useSYS},
		)},
		{name: "accounts", slow: true, servers: 3, options: fromConfig(t, shop+"system_account: SYS"), login: password, starts: and(
			startCase{name: "no options", options: defaults, unserved: true, warning: "[SHOP]"},
			startCase{name: "default system account", options: fromConfig(t, shop), want: embedded.ErrStoreName, advice: useSYS},
		)},
		{name: "accounts that have replaced others", servers: 3, options: fromConfig(t, bank+"system_account: SYS"), login: nats.UserInfo("b", "p"), starts: []startCase{
			{
				name: "one returns", options: besideBank("jetstream: enabled"), editOne: addingStoreOf(fromConfig(t, shop), password),
				want: embedded.ErrStoreName, advice: `turn JetStream off for "SHOP"`,
			},
			{name: "one returns without JetStream", options: besideBank(""), editOne: addingStoreOf(fromConfig(t, shop), password), slow: true},
		}},
		{name: "operator", slow: true, servers: 3, options: operator, login: userJWT, starts: and(
			startCase{name: "after another operator", editOne: addingStoreOf(oldOperator, oldUserJWT)},
			startCase{name: "in Go, inner", options: operatorInGo, inner: true, edit: ofNATSServer},
		)},
		{name: "leaf nodes that extend a cluster", slow: true, servers: twoClusters, login: password, starts: unchanged},
		{name: "encrypted with an old list", slow: true, servers: 3, options: fromConfig(t, sys+key), history: leaveListWithStream, starts: unchanged},
		{name: "SYS only in Accounts", slow: true, servers: 3, options: fromConfig(t, shop), login: password, starts: unchanged},
		{name: "$SYS only in Accounts", slow: true, servers: 3, options: fromConfig(t, "accounts { $SYS { users: [{user: u, password: p}] } }"), starts: unchanged},
		{name: "NoSystemAccount", slow: true, servers: 3, options: func(o *server.Options) { o.NoSystemAccount = true }, starts: unchanged},
		{name: "mappings", slow: true, servers: 3, options: fromConfig(t, mappings), starts: unchanged},
		{name: "migrated", slow: true, servers: 3, history: migrateOrders, starts: unchanged},
	}

	concurrently(stores, func(c storeCase) { t.Run(c.name, c.run) })
}

// concurrently calls f for several cases at a time. Clusters mostly wait for their elections, so
// more of them can run than t.Parallel would allow.
func concurrently[T any](cases []T, f func(T)) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, 5) // a further case waits for a free slot
	for _, c := range cases {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			f(c)
		})
	}
	wg.Wait()
}

func (c storeCase) run(t *testing.T) {
	if c.slow {
		natstest.Slow(t)
	}
	cfgs := serverConfigs(t, c.servers)
	if c.history != nil {
		c.history(t, cfgs)
	}

	srvs := startWithOptions(t, cfgs, c.options)
	writeOrder(t, srvs, cfgs, c.login)
	var stopped, killed []string
	for _, cfg := range cfgs {
		stopped = append(stopped, cfg.StoreDir)
		killed = append(killed, copyStore(t, cfg.StoreDir))
	}
	stopAtOnce(t, srvs)

	concurrently(c.starts, func(s startCase) {
		s.servers = cmp.Or(s.servers, c.servers)
		if s.options == nil {
			s.options = c.options
		}
		stores := stopped
		if s.killed {
			stores = killed
		}
		t.Run(s.name, func(t *testing.T) { s.run(t, stores, c.login) })
	})
}

func (c startCase) run(t *testing.T, stores []string, login nats.Option) {
	if c.slow {
		natstest.Slow(t)
	}
	cfgs := serverConfigs(t, c.servers)
	for i := range min(len(cfgs), len(stores)) {
		dir := copyStore(t, stores[i])
		if c.edit != nil {
			c.edit(t, dir)
		}
		if c.editOne != nil && i == 0 {
			c.editOne(t, dir)
		}
		if c.inner {
			dir = filepath.Join(dir, "jetstream")
		}
		cfgs[i].StoreDir = dir
	}
	if c.want != nil {
		c.checkRefused(t, cfgs[0])
		return
	}

	var warning strings.Builder // only Start writes it
	cfgs[0].Logger = natstest.OnLog(func(r slog.Record) {
		for attr := range r.Attrs {
			if attr.Key == "accounts" || attr.Key == "listener" {
				warning.WriteString(attr.Value.String())
			}
		}
	})
	srvs := startWithOptions(t, cfgs, c.options)
	defer stopAtOnce(t, srvs)
	if got := warning.String(); got != c.warning {
		t.Errorf("the start warns of %q, want %q", got, c.warning)
	}

	// nats-server deletes a stream that it has loaded and not listed, but only after 30 s. So the
	// test checks that the stream is either not loaded, or served and therefore listed.
	if !c.unserved {
		readOrder(t, srvs[0], login)
	} else if n := embedded.CountLoadedStreams(srvs[0]); n != 0 {
		t.Errorf("the server has loaded %d streams, want none", n)
	}
	awaitOrdersOnDisk(t, cfgs)
	if !c.unserved && c.servers > 1 {
		awaitHealthy(t, srvs[0])
	}
}

func (c startCase) checkRefused(t *testing.T, cfg embedded.Config) {
	cfg.Options = c.options
	before := readTree(t, cfg.StoreDir)
	if text := startError(t, "Start", cfg, c.want); !strings.Contains(text, c.advice) {
		t.Errorf("the error is %q, want %q in it", text, c.advice)
	}
	if !maps.Equal(readTree(t, cfg.StoreDir), before) {
		t.Error("the refused start has changed the store")
	}
}

// fromConfig returns the Options for the text of a nats-server configuration.
func fromConfig(t *testing.T, text string) func(*server.Options) {
	return func(o *server.Options) {
		if err := o.ProcessConfigString(text); err != nil {
			t.Errorf("the configuration %q: %v", text, err)
		}
	}
}

// newOperator returns two forms of the Options for an operator, and the login of a user.
func newOperator(t *testing.T) (fromText, inGo func(*server.Options), login nats.Option) {
	newKey := func(kind nkeys.PrefixByte) (nkeys.KeyPair, string) {
		pair := natstest.Must(nkeys.CreatePair(kind))(t)
		return pair, natstest.Must(pair.PublicKey())(t)
	}
	sign := func(c jwt.Claims, issuer nkeys.KeyPair) string { return natstest.Must(c.Encode(issuer))(t) }
	operatorKey, operatorID := newKey(nkeys.PrefixByteOperator)
	_, systemID := newKey(nkeys.PrefixByteAccount)
	accountKey, accountID := newKey(nkeys.PrefixByteAccount)
	userKey, userID := newKey(nkeys.PrefixByteUser)

	operator := jwt.NewOperatorClaims(operatorID)
	operator.SystemAccount = systemID
	account := jwt.NewAccountClaims(accountID)
	account.Limits.DiskStorage = jwt.NoLimit
	resolver := fmt.Sprintf("resolver: MEMORY, resolver_preload { %s: %q, %s: %q }\n",
		systemID, sign(jwt.NewAccountClaims(systemID), operatorKey), accountID, sign(account, operatorKey))

	fromText = fromConfig(t, resolver+fmt.Sprintf("operator: %q", sign(operator, operatorKey)))
	inGo = func(o *server.Options) {
		fromConfig(t, resolver)(o)
		o.TrustedOperators = []*jwt.OperatorClaims{operator}
		o.SystemAccount = systemID
	}
	seed := natstest.Must(userKey.Seed())(t)
	return fromText, inGo, nats.UserJWTAndSeed(sign(jwt.NewUserClaims(userID), accountKey), string(seed))
}

const (
	clusterSize = 3
	twoClusters = 2 * clusterSize
)

// extendedClusterConfigs returns a cluster of leaf nodes, followed by the cluster that it extends.
// They share the system account, and therefore one list of streams.
func extendedClusterConfigs(t *testing.T) []embedded.Config {
	const accounts = `system_account: SYS
		accounts {
			SYS { users: [{user: admin, password: p}] }
			SHOP { jetstream: enabled, users: [{user: u, password: p}] }
		}
		`
	const remotes = `jetstream { extension_hint: will_extend }
		leafnodes { remotes: [
			{url: "nats://admin:p@%[1]s", account: SYS}
			{url: "nats://u:p@%[1]s", account: SHOP}
		] }`

	leafs, hubs := memberConfigs(t), memberConfigs(t)
	for i, addr := range freeAddrs(t, clusterSize) {
		leafs[i].Cluster = "edge"
		leafs[i].Name += "-edge"
		leafs[i].Options = fromConfig(t, accounts+fmt.Sprintf(remotes, addr))
		hubs[i].Options = fromConfig(t, accounts+fmt.Sprintf("leafnodes { listen: %q }", addr))
	}
	return append(leafs, hubs...)
}

// serverConfigs returns the configurations of a standalone server, or of one or two clusters.
func serverConfigs(t *testing.T, n int) []embedded.Config {
	if n == twoClusters {
		return extendedClusterConfigs(t)
	}
	if n > 1 {
		return memberConfigs(t)
	}
	return []embedded.Config{{StoreDir: t.TempDir(), Credentials: filepath.Join(t.TempDir(), "credentials.json")}}
}

func startWithOptions(t *testing.T, cfgs []embedded.Config, options func(*server.Options)) (srvs []*embedded.Server) {
	t.Helper()
	for _, cfg := range cfgs {
		if options != nil {
			cfg.Options = options
		}
		cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
		srvs = append(srvs, start(t, cfg))
	}
	return srvs
}

func stopAtOnce(t *testing.T, srvs []*embedded.Server) {
	for _, srv := range srvs {
		embedded.StopAtOnce(srv)
		shutdown(t, srv)
	}
}

// writeOrder stores a message in the stream ORDERS, on each server of the first cluster.
func writeOrder(t *testing.T, srvs []*embedded.Server, cfgs []embedded.Config, login nats.Option) {
	t.Helper()
	js := natstest.JetStream(t, connect(t, srvs[0], login))
	defer js.Conn().Close()
	orders := jetstream.StreamConfig{Name: "ORDERS", Replicas: min(len(srvs), clusterSize)}
	if len(srvs) == twoClusters {
		orders.Placement = &jetstream.Placement{Cluster: cfgs[0].Cluster}
	}

	retry(t, "create the stream", time.Second, func(ctx context.Context) error {
		_, err := js.CreateStream(ctx, orders)
		return err
	})
	retry(t, "publish", time.Second, func(ctx context.Context) error {
		_, err := js.Publish(ctx, "ORDERS", []byte("order"))
		return err
	})
	awaitOrdersOnDisk(t, cfgs)
	for _, srv := range srvs {
		awaitHealthy(t, srv)
	}
}

func readOrder(t *testing.T, srv *embedded.Server, login nats.Option) {
	t.Helper()
	js := natstest.JetStream(t, connect(t, srv, login))
	defer js.Conn().Close()
	retry(t, "read the message", time.Second, func(ctx context.Context) error {
		stream, err := js.Stream(ctx, "ORDERS")
		if err == nil {
			_, err = stream.GetMsg(ctx, 1)
		}
		return err
	})
}

// awaitOrdersOnDisk waits until every store of the first cluster has a message of the stream ORDERS.
func awaitOrdersOnDisk(t *testing.T, cfgs []embedded.Config) {
	t.Helper()
	for _, cfg := range cfgs[:min(len(cfgs), clusterSize)] {
		retry(t, "the stream's files", time.Second, func(context.Context) error {
			blocks, _ := filepath.Glob(filepath.Join(cfg.StoreDir, "jetstream/*/streams/ORDERS/msgs/*.blk"))
			for _, path := range blocks {
				if info, err := os.Stat(path); err == nil && info.Size() > 0 {
					return nil
				}
			}
			return fmt.Errorf("%s has no message", cfg.StoreDir)
		})
	}
}

// copyStore retries, because a running server may rename a file during the copy.
func copyStore(t *testing.T, store string) (dir string) {
	t.Helper()
	retry(t, "copy the store", time.Second, func(context.Context) error {
		dir = t.TempDir()
		return os.CopyFS(dir, os.DirFS(store))
	})
	return dir
}

// leaveEmptyList leaves a list without streams under the default system account.
func leaveEmptyList(t *testing.T, cfgs []embedded.Config) {
	stopAtOnce(t, startWithOptions(t, cfgs, nil))
}

// leaveListWithStream leaves a list with ORDERS under the default system account. It deletes the
// stream's files, as nats-server does after a change of that account.
func leaveListWithStream(t *testing.T, cfgs []embedded.Config) {
	srvs := startWithOptions(t, cfgs, nil)
	writeOrder(t, srvs, cfgs, nil)
	stopAtOnce(t, srvs)
	for _, cfg := range cfgs {
		removing("jetstream/$G")(t, cfg.StoreDir)
	}
}

// addingStoreOf returns an edit that adds the list and the stream of a cluster with other options.
// A cluster leaves those behind when it replaces all its accounts.
func addingStoreOf(options func(*server.Options), login nats.Option) storeEdit {
	return func(t *testing.T, store string) {
		cfgs := memberConfigs(t)
		srvs := startWithOptions(t, cfgs, options)
		writeOrder(t, srvs, cfgs, login)
		stopAtOnce(t, srvs)

		old := os.DirFS(filepath.Join(cfgs[0].StoreDir, "jetstream"))
		natstest.Check(t, os.CopyFS(filepath.Join(store, "jetstream"), old))
	}
}

// migrateOrders copies ORDERS from a standalone server, and checks that this still has it.
func migrateOrders(t *testing.T, cfgs []embedded.Config) {
	source := serverConfigs(t, 1)
	old := startWithOptions(t, source, nil)
	writeOrder(t, old, source, nil)
	stopAtOnce(t, old)

	srvs := startAll(t, cfgs)
	natstest.Must(embedded.Migrate(testContext(t), source[0].StoreDir, connect(t, srvs[0]), len(srvs)))(t)
	stopAtOnce(t, srvs)
	readOrder(t, start(t, source[0]), nil)
}

func removing(paths ...string) storeEdit {
	return func(t *testing.T, store string) {
		for _, path := range paths {
			natstest.Check(t, os.RemoveAll(filepath.Join(store, path)))
		}
	}
}

func creating(dirs ...string) storeEdit {
	return func(t *testing.T, store string) {
		for _, dir := range dirs {
			natstest.Check(t, os.MkdirAll(filepath.Join(store, dir), 0o700))
		}
	}
}

func renaming(from, to string) storeEdit {
	return func(t *testing.T, store string) {
		creating(filepath.Dir(to))(t, store)
		natstest.Check(t, os.Rename(filepath.Join(store, from), filepath.Join(store, to)))
	}
}

func both(first, second storeEdit) storeEdit {
	return func(t *testing.T, store string) {
		first(t, store)
		second(t, store)
	}
}

// addUnreadableLostAndFound uses a link to itself, because permissions don't restrict root.
func addUnreadableLostAndFound(t *testing.T, store string) {
	if err := os.Symlink("lost+found", filepath.Join(store, "jetstream", "lost+found")); err != nil {
		t.Skip("cannot create a symbolic link:", err)
	}
}
