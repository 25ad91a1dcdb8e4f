package embedded_test

import (
	"bytes"
	"errors"
	"io/fs"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The servers have no Logger, so their warnings go to the default one.
func TestCreatedCredentialsAreReported(t *testing.T) {
	var logged bytes.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	store, secrets := t.TempDir(), t.TempDir()
	named, mistyped := filepath.Join(secrets, "server.json"), filepath.Join(secrets, "sever.json")

	for _, tt := range []struct {
		what           string
		cfg            embedded.Config
		warns, hasData bool
	}{
		{what: "the default file", cfg: embedded.Config{StoreDir: t.TempDir()}},
		{what: "a new file and a new store", cfg: embedded.Config{StoreDir: store, Credentials: named}, warns: true},
		{what: "the same file again", cfg: embedded.Config{StoreDir: store, Credentials: named}},
		{what: "a new file and a used store", cfg: embedded.Config{StoreDir: store, Credentials: mistyped}, warns: true, hasData: true},
	} {
		logged.Reset()
		srv := start(t, tt.cfg)
		bucket(t, dial(t, srv.ClientURL()))
		shutdown(t, srv)

		text := logged.String()
		warns := strings.Contains(text, "WARN") && strings.Contains(text, filepath.Base(tt.cfg.Credentials))
		if warns != tt.warns || strings.Contains(text, "ALREADY HAS DATA") != tt.hasData {
			t.Errorf("%s: the log is %q, want a warning: %v, about existing data: %v", tt.what, text, tt.warns, tt.hasData)
		}
		if strings.Contains(text, mustPassword(t, srv.ClientURL())) {
			t.Errorf("%s: the log has the password", tt.what)
		}
	}
}

func TestRefusedStartLeavesNoCredentials(t *testing.T) {
	t.Parallel()
	taken := natstest.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer taken.Close()
	routes := freeAddrs(t, 3)

	for _, tt := range []struct {
		what, file string
		cfg        embedded.Config
		want       error
		isCause    bool // the file of Init would have prevented the error
	}{
		{"a member without Listen", "server.json", embedded.Config{Routes: routes}, embedded.ErrConfig, true},
		{"a member on all interfaces", "server.json", embedded.Config{Routes: routes, Listen: ":6222"}, embedded.ErrUnprotected, true},
		{"a server on all interfaces", "server.json", embedded.Config{Addr: ":0"}, embedded.ErrUnprotected, true},
		{"a directory that is absent", "volume/server.json", embedded.Config{}, embedded.ErrConfig, true},
		{"an address in use", "server.json", embedded.Config{Addr: taken.Addr().String()}, embedded.ErrAddrInUse, false},
		{"the default file", "", embedded.Config{Addr: ":0"}, embedded.ErrUnprotected, false},
	} {
		cfg := tt.cfg
		cfg.StoreDir = t.TempDir()
		path := filepath.Join(cfg.StoreDir, "credentials.json")
		if tt.file != "" {
			path = filepath.Join(t.TempDir(), tt.file)
			cfg.Credentials = path
		}

		text := startError(t, tt.what, cfg, tt.want)
		if got := strings.Contains(text, path+" does not exist"); got != tt.isCause {
			t.Errorf("%s: the error is %q, want the absent file in it: %v", tt.what, text, tt.isCause)
		}
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: the refused start has left %s: %v", tt.what, path, err)
		}
	}
}

func TestRefusedStartKeepsExistingCredentials(t *testing.T) {
	t.Parallel()
	cfg := embedded.Config{Credentials: filepath.Join(t.TempDir(), "server.json")}
	cfg.Addr = start(t, cfg).Addr()

	startError(t, "a second server", cfg, embedded.ErrAddrInUse)
	natstest.Must(os.Stat(cfg.Credentials))(t)
}

func TestWaitingServerNamesItsCredentials(t *testing.T) {
	t.Parallel()
	hub := freeAddrs(t, 1)
	start(t, embedded.Config{Leafs: hub[0]})
	leaf := embedded.Config{Hub: hub, Credentials: filepath.Join(t.TempDir(), "server.json")}
	member := memberConfigs(t)[0]

	for _, tt := range []struct {
		what string
		cfg  embedded.Config
		want string
	}{
		{"a member", member, member.Credentials + " did not exist"},
		{"a leaf node", leaf, leaf.Credentials + " did not exist"},
		{"a leaf node that has restarted", leaf, "a copy of " + leaf.Credentials},
	} {
		err := notFormed(t, start(t, tt.cfg), 10*time.Millisecond, func(text string) bool { return strings.Contains(text, tt.want) })
		if err != nil {
			t.Errorf("%s: %v, want %q in it", tt.what, err, tt.want)
		}
	}
}
