//go:build unix

package server

import (
	"context"
	"io"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// SIGHUP reloads. Without a handler, it would kill this test's process.
func TestHangupReloads(t *testing.T) {
	stderr, w := io.Pipe()
	set := &serverSet{app: &cli.App{Log: slog.New(slog.DiscardHandler), AsyncStderr: w}}
	hangup, stop := catchHangup()
	defer stop()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go set.reloadOnHangup(ctx, hangup)
	natstest.Check(t, syscall.Kill(os.Getpid(), syscall.SIGHUP))
	line := make([]byte, 1024)
	if got := string(line[:natstest.Must(stderr.Read(line))(t)]); !strings.Contains(got, "reloaded") {
		t.Errorf("after SIGHUP the server prints %q, want a note about the reload", got)
	}
}
