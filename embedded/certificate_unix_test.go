//go:build unix

package embedded_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Opening a named pipe again would block every handshake until somebody writes to it.
func TestKeyInANamedPipeIsReadOnce(t *testing.T) {
	files := newCertificateFiles(t)
	files.issue(t, "first")()
	pipe, key := filepath.Join(t.TempDir(), "key"), natstest.Must(os.ReadFile(files.key))(t)
	natstest.Check(t, syscall.Mkfifo(pipe, 0o600))
	written := natstest.Go(func() error { return os.WriteFile(pipe, key, 0) })
	srv := start(t, embedded.Config{CertFile: files.cert, KeyFile: pipe})
	natstest.Check(t, <-written)
	if got := files.presented(t, srv); got != "first" {
		t.Errorf("the server presents %q, want first", got)
	}
	natstest.Check(t, srv.ReloadCertificate())
}
