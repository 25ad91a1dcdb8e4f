package tests

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// migrationProgram wraps the Go lines of docs/migrating-away.md, which use nothing of this module.
const migrationProgram = `package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func main() {
	ctx := context.Background()
	nc, err := nats.Connect(os.Getenv("NATS_URL"))
	if err != nil {
		log.Fatal(err)
	}
	js, err := jetstream.New(nc)
	if err != nil {
		log.Fatal(err)
	}
	LINES
}
`

// TestMigratingAwayExampleReadsTheStore runs the Go lines of docs/migrating-away.md, for a short
// value and for one that is stored in pages.
func TestMigratingAwayExampleReadsTheStore(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	all := checkout.Blocks(read(t, "docs/migrating-away.md"))
	i := slices.IndexFunc(all, func(b checkout.Block) bool { return b.Lang == "go" })
	if i < 0 {
		t.Fatal("docs/migrating-away.md has no Go lines")
	}
	dir := t.TempDir()
	checkout.WriteModule(t, dir)
	nodetest.Write(t, filepath.Join(dir, "main.go"), []byte(strings.Replace(migrationProgram, "LINES", all[i].Text, 1)))
	run(t, "go", "build", "-C", dir, "-o", "read", ".")

	s := natstest.Start(t)
	// A new fabric has pages from its beginning if its first PID has a dot.
	n := nodetest.Join(t, s.URL(), "web.1", func(cfg *fabric.Config) { cfg.Cluster = "shop" })
	term := nodetest.Campaign(t, nodetest.BillingElection(n))
	for _, value := range []string{"order 7", strings.Repeat("order 7 ", 2000)} {
		natstest.Check(t, term.Put(natstest.Within(t, nodetest.WaitTimeout), "cursor", []byte(value)))
		cmd := exec.CommandContext(t.Context(), filepath.Join(dir, "read"))
		cmd.Env = append(os.Environ(), "NATS_URL="+s.URL())
		out, err := cmd.CombinedOutput()
		if err != nil || !strings.Contains(string(out), `"text":"`+value+`"`) {
			t.Errorf("a value of %d bytes: %v\n%.300s", len(value), err, out)
		}
	}
}
