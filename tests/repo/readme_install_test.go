package repo

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// programWithServerOptions imports nats-server itself, as every user of embedded.Config.Options does.
const programWithServerOptions = `package main

import (
	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/embedded"
)

func main() { _ = embedded.Config{Options: func(*server.Options) {}} }
`

// Unless the new module requires natsfabric first, go mod tidy looks for the newest release of each
// module that the program imports, and that release may need a newer Go.
func TestReadmeInstallsBesideNATSServer(t *testing.T) {
	natstest.Gate(t) // go mod tidy may download modules
	t.Parallel()
	dir := t.TempDir()
	natstest.Check(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(programWithServerOptions), 0o600))
	run := func(line string) string {
		t.Helper()
		args := strings.Fields(line)
		for i := range args {
			args[i] = strings.Replace(args[i], "../natsfabric", checkout.Root(t), 1)
		}
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "GOTOOLCHAIN=local", "GOWORK=off")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
		return string(out)
	}
	_, section, found := strings.Cut(checkout.Read(t, "README.md"), "## Use it in your project\n")
	if !found {
		t.Fatal(`README.md has no section "Use it in your project"`)
	}

	run("go mod init example.com/shop")
	for line := range strings.Lines(strings.TrimSpace(checkout.Blocks(section)[0].Text)) {
		run(line)
	}
	run("go build -ldflags=-s .")

	const server = "github.com/nats-io/nats-server/v2"
	if got, want := run("go list -m "+server), checkout.Run(t, "go", "list", "-m", server); !strings.HasSuffix(got, want) {
		t.Errorf("the new module has %q, want %q", got, want)
	}
}
