package server

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

func parseFlags(t *testing.T, line string) (*Flags, *pflag.FlagSet) {
	t.Helper()
	var f Flags
	var fs pflag.FlagSet
	f.bind(&fs)
	fs.IntVar(&f.nodes, "nodes", 1, "")
	natstest.Check(t, fs.Parse(strings.Fields(line)))
	f.addrGiven = fs.Changed("addr")
	return &f, &fs
}

func TestWhichStoreAServerGets(t *testing.T) {
	const refused = ""
	inHome := filepath.Join(testenv.SetHome(t), ".local", "state", "natsfabric")
	state := t.TempDir()
	t.Chdir(t.TempDir())
	natstest.Must(embedded.Init(".", []string{"a:4222"}))(t)

	for _, tt := range []struct{ flags, stateHome, want string }{
		{flags: "", want: filepath.Join(inHome, "server")},
		{flags: "--insecure", want: filepath.Join(inHome, "server")},
		{flags: "--nodes 3", want: filepath.Join(inHome, "nodes-3")},
		{flags: "", stateHome: state, want: filepath.Join(state, "natsfabric", "server")},
		{flags: "", stateHome: "relative", want: filepath.Join(inHome, "server")},

		{flags: "--store data", want: "data"},
		{flags: "--addr 127.0.0.1:0 --store data", want: "data"},
		{flags: "--temporary", want: embedded.Temporary},
		{flags: "--addr 127.0.0.1:4333 --temporary", want: embedded.Temporary},
		{flags: "--addr 127.0.0.1:0", want: embedded.Temporary},
		{flags: "--addr 127.0.0.1:4333 --hub a:7422", want: embedded.Temporary},

		{flags: "--store data --temporary", want: refused},
		{flags: "--addr 127.0.0.1:4333", want: refused},
		{flags: "--addr " + DefaultAddr, want: refused},
		{flags: "--addr 127.0.0.1:4333 --nodes 3", want: refused},
		{flags: "--addr none", want: refused},
		{flags: "--credentials server.json", want: refused},
		{flags: "--routes a:1,b:1,c:1", want: refused},
		{flags: "--addr 127.0.0.1:0 --routes a:1,b:1,c:1", want: refused},
		{flags: "--addr 127.0.0.1:0 --leafs 127.0.0.1:7422", want: refused},
	} {
		t.Setenv("XDG_STATE_HOME", tt.stateHome)
		f, _ := parseFlags(t, tt.flags)
		set := &serverSet{app: &cli.App{Log: slog.New(slog.DiscardHandler)}}

		cfgs, err := f.configs(set)
		if tt.want != refused {
			natstest.Check(t, err)
			if got := cfgs[0].StoreDir; got != tt.want && got != filepath.Join(tt.want, "n1") {
				t.Errorf("%q: the store is %q, want %q", tt.flags, got, tt.want)
			}
			continue
		}
		if exit.Code(err) != exit.Usage || !strings.Contains(err.Error(), "--store") || !strings.Contains(err.Error(), "--temporary") {
			t.Errorf("%q: got %v, want a usage error that names both flags", tt.flags, err)
		}
	}
}

// Both starts fail before they listen, so the test does not need the default port.
func TestUnusableDefaultStoreNamesTheFlags(t *testing.T) {
	inUse, notADirectory := t.TempDir(), filepath.Join(t.TempDir(), "file")
	natstest.Check(t, os.WriteFile(notADirectory, nil, 0o600))
	running := natstest.Must(embedded.Start(t.Context(), embedded.Config{
		Addr: embedded.None, StoreDir: filepath.Join(inUse, "natsfabric", "server"),
	}))(t)
	defer running.Shutdown(t.Context())

	for stateHome, want := range map[string]string{inUse: "running already", notADirectory: nameAStore} {
		t.Setenv("XDG_STATE_HOME", stateHome)
		f, fs := parseFlags(t, "")
		a := &cli.App{Log: slog.New(slog.DiscardHandler)}

		_, err := f.start(t.Context(), a, fs)
		if got := a.Hint(err); !strings.Contains(got, want) {
			t.Errorf("the hint for %v is %q, want %q in it", err, got, want)
		}
	}
}

func TestNoteOfTheStoreKeepsThePortReadable(t *testing.T) {
	note := "server ready at nats://127.0.0.1:4222" + storeChoice{dir: "/var/lib/fabric"}.describe()
	if got := new(cli.App).Redact(note); got != note {
		t.Errorf("the note is shown as %q, want %q", got, note)
	}
}
