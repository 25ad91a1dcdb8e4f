package embedded_test

import (
	"bytes"
	"io/fs"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const metaGroupPath = "jetstream/$SYS/_js_/_meta_"

// readTree returns the content of every file below dir.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	natstest.Check(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			files[path] = string(natstest.Must(os.ReadFile(path))(t))
		}
		return err
	}))
	return files
}

// stoppedMember returns the configuration of n1, whose store has a replicated bucket.
func stoppedMember(t *testing.T) embedded.Config {
	t.Helper()
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	nc := connect(t, srvs[0])
	put(t, createReplicatedBucket(t, nc), "v")
	awaitCurrent(t, natstest.JetStream(t, nc))
	awaitHealthy(t, srvs[0])
	for _, srv := range srvs {
		shutdown(t, srv)
	}
	return cfgs[0]
}

func TestStartOnAMembersStore(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	member := stoppedMember(t)
	reordered := []string{member.Routes[2], " " + member.Routes[1], member.Routes[0]}
	changed := append(freeAddrs(t, 2), member.Listen)
	rename := func(o *server.Options) { o.ServerName = "other" }

	for _, tt := range []struct {
		what    string
		cfg     embedded.Config
		deleted string // files of the store
		want    error
		advice  string
	}{
		{what: "the same name", cfg: embedded.Config{Name: "n1"}},
		{what: "no name"},
		{what: "no name and reordered routes", cfg: embedded.Config{Routes: reordered}},
		{what: "the same name and other routes", cfg: embedded.Config{Name: "n1", Routes: changed}},
		{what: "no name and other routes", cfg: embedded.Config{Routes: changed}, want: embedded.ErrStoreName, advice: `to "n1"`},
		{what: "a new name", cfg: embedded.Config{Name: "other"}, want: embedded.ErrStoreName, advice: `to "n1"`},
		{what: "a peer's name", cfg: embedded.Config{Name: "n2"}, want: embedded.ErrStoreName, advice: `to "n1"`},
		{what: "a name from Options", cfg: embedded.Config{Name: "n1", Options: rename}, want: embedded.ErrStoreName, advice: `to "n1"`},
		{what: "no routes", cfg: embedded.Config{Routes: []string{""}}, want: embedded.ErrStoreMode, advice: "its routes"},
		{what: "removed", deleted: metaGroupPath, want: embedded.ErrStoreName, advice: "empty store"},
		{what: "no record and the same name", deleted: "member.json", cfg: embedded.Config{Name: "n1"}},
		{what: "no record and no name", deleted: "member.json", want: embedded.ErrStoreName, advice: "previous name"},
		{what: "no record and no peer list", deleted: "member.json " + metaGroupPath + "/peers.idx", want: embedded.ErrStore, advice: "migrate"},
	} {
		t.Run(tt.what, func(t *testing.T) {
			cfg := tt.cfg
			cfg.Listen = member.Listen
			cfg.StoreDir = t.TempDir()
			if cfg.Routes == nil {
				cfg.Routes = member.Routes
			}
			natstest.Check(t, os.CopyFS(cfg.StoreDir, os.DirFS(member.StoreDir)))
			for path := range strings.FieldsSeq(tt.deleted) {
				natstest.Check(t, os.RemoveAll(filepath.Join(cfg.StoreDir, path)))
			}

			if tt.want == nil {
				shutdown(t, start(t, cfg))
				cfg.Name = ""
				if got := start(t, cfg).Name(); got != "n1" {
					t.Errorf("the next start has the name %q, want n1", got)
				}
				return
			}

			before := readTree(t, cfg.StoreDir)
			if text := startError(t, "Start", cfg, tt.want); !strings.Contains(text, tt.advice) {
				t.Errorf("the error is %q, want %q in it", text, tt.advice)
			}
			if !maps.Equal(readTree(t, cfg.StoreDir), before) {
				t.Error("the refused start has changed the store")
			}
		})
	}
}

// This test fails if nats-server changes how it derives or stores the IDs of its peers.
func TestPeerListFormat(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	var want []string
	for _, srv := range startAll(t, cfgs) {
		actual, derived := embedded.PeerIDs(srv)
		if derived != actual {
			t.Errorf("the ID of %s is %q, want %q", srv.Name(), derived, actual)
		}
		want = append(want, actual)
	}
	slices.Sort(want)

	natstest.Eventually(t, "all three IDs in the peer list", func() bool {
		got := natstest.Must(embedded.ReadPeerList(filepath.Join(cfgs[0].StoreDir, metaGroupPath)))(t)
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func TestTruncatedPeerList(t *testing.T) {
	const list = "\x03\x00\x00\x00\x02\x00\x00\x00AAAAAAAABBBBBBBB"
	dir := t.TempDir()
	for size := range len(list) + 1 {
		natstest.Check(t, os.WriteFile(filepath.Join(dir, "peers.idx"), []byte(list[:size]), 0o600))
		if ids, err := embedded.ReadPeerList(dir); (err == nil) != (size == len(list)) {
			t.Errorf("%d of %d bytes give %q, %v", size, len(list), ids, err)
		}
	}
}

// captureDefaultLog collects what slog.Default writes. The test must not be parallel.
func captureDefaultLog(t *testing.T) *bytes.Buffer {
	var out bytes.Buffer
	log.SetOutput(&out)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	return &out
}

func TestStandaloneByMistake(t *testing.T) {
	addrs := freeAddrs(t, 3)
	one, three := initFiles(t, addrs[0]).Server, initFiles(t, addrs...).Server
	for what, tt := range map[string]struct {
		cfg    embedded.Config
		advice string
	}{
		"a single route":            {embedded.Config{Routes: addrs[1:2]}, "list all 3 or 5"},
		"a single route with Init":  {embedded.Config{Routes: addrs[1:2], Credentials: one}, "list all 3 or 5"},
		"three hosts and no routes": {embedded.Config{Addr: addrs[0], Credentials: three}, "--standalone"},
		"a standalone member":       {embedded.Config{Listen: addrs[0], Routes: addrs, Standalone: true}, "remove Standalone"},
	} {
		if got := startError(t, what, tt.cfg, embedded.ErrConfig); !strings.Contains(got, tt.advice) {
			t.Errorf("%s: got %q, want the advice %q", what, got, tt.advice)
		}
	}
}

func TestStandaloneOnPurpose(t *testing.T) {
	natstest.Medium(t)
	addrs := freeAddrs(t, 3)
	one, two, three := initFiles(t, addrs[0]).Server, initFiles(t, addrs[:2]...).Server, initFiles(t, addrs...).Server
	for what, cfg := range map[string]embedded.Config{
		"an empty route":            {Routes: []string{""}},
		"an empty route with Init":  {Routes: []string{""}, Credentials: one},
		"two names of one server":   {Addr: addrs[0], Credentials: two},
		"three names of one server": {Addr: addrs[0], Credentials: three, Standalone: true},
	} {
		t.Run(what, func(t *testing.T) { start(t, cfg) })
	}
}

func TestRoutesNeedALoginIfClientsDo(t *testing.T) {
	natstest.Medium(t)
	if !natstest.CanCluster {
		t.Skip("a 32-bit program cannot be a member of a cluster")
	}
	ownUsers := func(o *server.Options) { o.Users = []*server.User{{Username: "u", Password: "p"}} }
	member := func(change func(*embedded.Config)) embedded.Config {
		routes := freeAddrs(t, 3)
		cfg := embedded.Config{Listen: routes[0], Routes: routes, Options: ownUsers, NoEarlyElections: true}
		change(&cfg)
		return cfg
	}

	got := startError(t, "open routes", member(func(*embedded.Config) {}), embedded.ErrUnprotected)
	if !strings.Contains(got, "Credentials") {
		t.Errorf("open routes: got %q, want the advice to set Credentials", got)
	}

	start(t, member(func(c *embedded.Config) { c.Credentials = filepath.Join(t.TempDir(), "shared.json") }))
	start(t, member(func(c *embedded.Config) { c.Insecure = true }))
	start(t, member(func(c *embedded.Config) {
		c.Options = func(o *server.Options) {
			ownUsers(o)
			o.Cluster.Username, o.Cluster.Password = "route", "secret"
		}
	}))
}

func TestClusterNeeds64Bits(t *testing.T) {
	t.Parallel()
	routes := freeAddrs(t, 3)
	cfg := embedded.Config{Listen: routes[0], Routes: routes, StoreDir: t.TempDir()}
	if natstest.CanCluster {
		start(t, cfg)
		return
	}

	if text := startError(t, "a member", cfg, embedded.ErrConfig); !strings.Contains(text, "32-bit") {
		t.Errorf("the error is %q, want it to name the 32 bits", text)
	}
	start(t, embedded.Config{StoreDir: cfg.StoreDir})
}
