//go:build linux && (amd64 || arm64)

package embedded_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// crashStoreVariable has the store of the server that TestCrashAtEachFileOperation kills.
const crashStoreVariable = "FABRIC_TEST_CRASH_STORE"

const (
	shopBucket = "KV_fab_shop_production"
	shopMail   = "fab_shop_production_mail"
)

// A standalone server is killed before each file operation of a step, once in each run. Whatever it
// has acknowledged, before or after the crash, must survive two more restarts.
func TestCrashAtEachFileOperation(t *testing.T) {
	if store := os.Getenv(crashStoreVariable); store != "" {
		fmt.Println(start(t, crashConfig(store)).ClientURL())
		io.Copy(io.Discard, os.Stdin)
		os.Exit(0) // a shutdown would add its own operations
	}
	natstest.Slow(t)

	for _, step := range []struct {
		name    string
		prepare bool // the fabric exists before the step
		run     func(context.Context, fabric.Config) error
	}{
		{"join", false, joinWithMailbox},
		{"edit", true, editFabric},
	} {
		t.Run(step.name, func(t *testing.T) {
			t.Parallel()
			tried := map[string]bool{}
			for {
				shop := &crashedShop{store: t.TempDir()}
				if step.prepare {
					shop.restart(t)
				}
				shop.killedAt = killDuring(t, shop.store, tried, step.run)
				if shop.killedAt == "" {
					break
				}
				t.Log("killed at", shop.killedAt)
				tried[shop.killedAt] = true
				if len(tried) > 1000 {
					t.Fatal("the operations do not repeat: add their random names to randomName")
				}

				for range 3 { // the start after the crash, and two restarts
					shop.restart(t)
				}
			}
			if len(tried) == 0 {
				t.Error("the step has no file operations, want some")
			}
		})
	}
}

func crashConfig(store string) embedded.Config {
	return embedded.Config{StoreDir: store, Logger: slog.New(slog.DiscardHandler)}
}

func shopConfig(url string) fabric.Config {
	return fabric.Config{Cluster: "shop", URL: url, Lease: fabric.MinLease, BucketBytes: 20 << 20}
}

func joinWithMailbox(ctx context.Context, cfg fabric.Config) error {
	cfg.PID = "web-1"
	cfg.Mailbox.On = true
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	return node.Leave(ctx)
}

// editFabric does what "fabric-node fabric edit --bucket-bytes --history-size --lease" does.
func editFabric(ctx context.Context, cfg fabric.Config) error {
	_, err := fabric.GrowBucket(ctx, cfg, 40<<20, false)
	return errors.Join(err, fabric.Record(ctx, cfg, 100<<20), fabric.Lengthen(ctx, cfg, fabric.MaxLease, false))
}

// randomName matches the parts of a path that differ between runs.
var randomName = regexp.MustCompile(`_test_\d+|_history/obs/[^/]+|KV_\w+/obs/[^/]+`)

// killDuring runs step against a server in another process, and kills that before its first file
// operation that is not in tried. It returns that operation, or "" if there is none. Operations are
// identified by name, because the server's goroutines make them in a different order each time.
func killDuring(t *testing.T, store string, tried map[string]bool, step func(context.Context, fabric.Config) error) (killedAt string) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestCrashAtEachFileOperation$")
	cmd.Env = append(os.Environ(), crashStoreVariable+"="+store)
	stdin := natstest.Must(cmd.StdinPipe())(t)
	defer stdin.Close()
	stdout := natstest.Must(cmd.StdoutPipe())(t)
	defer stdout.Close()

	var stepStarted atomic.Bool
	ctx, cancel := context.WithCancel(testContext(t))
	traced := natstest.Go(func() error {
		defer cancel()
		repeats := map[string]int{}
		return traceFileOperations(cmd, func(operation string) bool {
			if !stepStarted.Load() || killedAt != "" {
				return false
			}
			operation = randomName.ReplaceAllString(strings.Replace(operation, store, "", 1), "*")
			repeats[operation]++
			if id := fmt.Sprintf("%s, call %d", operation, repeats[operation]); !tried[id] {
				killedAt = id
			}
			return killedAt != ""
		})
	})

	var stepErr error
	if url := bufio.NewScanner(stdout); url.Scan() {
		stepStarted.Store(true)
		stepErr = step(ctx, shopConfig(url.Text()))
	}
	stdin.Close()
	err := <-traced
	if errors.Is(err, syscall.EPERM) {
		t.Skip("cannot trace a process: allow ptrace:", err)
	}
	natstest.Check(t, err)
	if killedAt == "" {
		natstest.Check(t, stepErr)
	}
	return killedAt
}

// A crashedShop is the store of the fabric "shop", and what its server has acknowledged.
type crashedShop struct {
	store    string
	killedAt string
	written  int // the number of records in the bucket, and of durable messages
}

// restart starts a server, checks that it has all that was written, writes more, and stops it.
func (s *crashedShop) restart(t *testing.T) {
	t.Helper()
	srv := natstest.Must(embedded.Start(testContext(t), crashConfig(s.store)))(t)
	defer shutdown(t, srv)
	if moved, _ := filepath.Glob(filepath.Join(s.store, "damaged-*", "*")); len(moved) > 0 {
		t.Fatalf("killed at %s: moved aside %q, want nothing", s.killedAt, moved)
	}

	if s.written > 0 {
		nc := connect(t, srv)
		defer nc.Close()
		if err := s.check(testContext(t), natstest.JetStream(t, nc)); err != nil {
			t.Fatalf("killed at %s: %v", s.killedAt, err)
		}
	}
	s.write(t, shopConfig(srv.ClientURL()))
}

// check returns an error unless all records and messages exist, and the mailbox too.
func (s *crashedShop) check(ctx context.Context, js jetstream.JetStream) error {
	bucket, err := js.Stream(ctx, shopBucket)
	if err != nil {
		return fmt.Errorf("the bucket: %w", err)
	}
	for i := range s.written {
		if _, err := bucket.GetLastMsgForSubject(ctx, recordSubject(i)); err != nil {
			return fmt.Errorf("record %d: %w", i, err)
		}
	}

	mail, err := js.Stream(ctx, shopMail)
	if err != nil {
		return fmt.Errorf("the mail stream: %w", err)
	}
	state := mail.CachedInfo().State
	if state.Msgs != uint64(s.written) {
		return fmt.Errorf("%d durable messages, want %d", state.Msgs, s.written)
	}
	if state.Consumers != 1 {
		return fmt.Errorf("%d mailboxes, want 1", state.Consumers)
	}
	return nil
}

// write joins the fabric, which creates what is missing, and stores a record and a durable message.
func (s *crashedShop) write(t *testing.T, cfg fabric.Config) {
	t.Helper()
	ctx := testContext(t)
	natstest.Check(t, fabric.CreateMailboxes(ctx, cfg, "web-1"))
	cfg.Mode = fabric.Durable
	node := natstest.Must(fabric.Join(ctx, cfg))(t)
	defer node.Leave(ctx)
	natstest.Check(t, node.Send(ctx, "web-1", []byte("order")))

	nc := natstest.Dial(t, cfg.URL)
	defer nc.Close()
	natstest.Must(natstest.JetStream(t, nc).Publish(ctx, recordSubject(s.written), []byte("value")))(t)
	s.written++
}

func recordSubject(i int) string { return fmt.Sprint("$KV.fab_shop_production.d.test.", i) }
