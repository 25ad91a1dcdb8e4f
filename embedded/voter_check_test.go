package embedded_test

import (
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestServerBeyondTheRoutesWarns(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	var warnings atomic.Int64
	log := natstest.OnLog(func(r slog.Record) {
		namesRemedies := strings.Contains(r.Message, "server remove") && strings.Contains(r.Message, "list them all")
		if r.Level == slog.LevelWarn && namesRemedies {
			warnings.Add(1)
		}
	})
	wantWarnings := func(srv *embedded.Server, want int64) {
		t.Helper()
		got := natstest.Await(t, "the check of "+srv.Name(), natstest.Go(func() int64 {
			embedded.AwaitVoterCheck(srv)
			return warnings.Swap(0)
		}))
		if got != want {
			t.Errorf("the start of %s logged %d warnings, want %d", srv.Name(), got, want)
		}
	}

	cfgs := memberConfigs(t)
	for i := range cfgs {
		cfgs[i].Logger = log
	}
	for _, srv := range startAll(t, cfgs) {
		wantWarnings(srv, 0)
	}

	add := func(name, listen string, routes []string) *embedded.Server {
		return start(t, embedded.Config{
			Name: name, Listen: listen, Routes: routes, StoreDir: t.TempDir(), Credentials: cfgs[0].Credentials, Logger: log,
		})
	}
	extra := freeAddrs(t, 2)
	wantWarnings(add("three-routes", extra[0], cfgs[0].Routes), 1)
	wantWarnings(add("five-routes", extra[1], slices.Concat(cfgs[0].Routes, extra)), 0)
}
