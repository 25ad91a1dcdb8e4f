package main

import (
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// jobRunLine names the server itself, because a lineRunner adds its flags after the "--".
const jobRunLine = "job run nightly -k shop -s nats://127.0.0.1:1 -- true"

// hintedCommand returns the arguments of the command with which the hint in stderr ends.
func hintedCommand(t *testing.T, stderr string) string {
	t.Helper()
	_, hint, _ := strings.Cut(stderr, "hint:")
	_, line, ok := strings.Cut(hint, "fabric-node ")
	if !ok {
		t.Fatalf("stderr is %q, want a hint with a command", stderr)
	}
	return line
}

// On a cluster of two servers, a command without --replicas cannot create the fabric itself.
func TestHintCreatesAFabricWithOneReplica(t *testing.T) {
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, run lineRunner) {
		stopRefusing := s.Intercept("$JS.API.STREAM.CREATE.>", func([]byte) []byte {
			return []byte(`{"error":{"code":400,"err_code":10005,"description":"no suitable peers for placement"}}`)
		})
		if stderr := run(exit.Failed, "run", io.Discard); strings.Contains(stderr, "hint:") {
			t.Errorf("run prints %q, want no hint, because it has the flag", stderr)
		}
		hintedCommand(t, run(exit.Failed, "recv", io.Discard))
		create := hintedCommand(t, run(exit.Wrapper, jobRunLine, io.Discard))
		contains(t, "the advised command", create, "--replicas 1")

		stopRefusing()
		run(exit.OK, create, io.Discard)
		run(exit.OK, jobRunLine, io.Discard)
	})
}

func TestHintLowersOnlyFlagsThatWereGiven(t *testing.T) {
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, run lineRunner) {
		s.Intercept("$JS.API.STREAM.CREATE.>", func([]byte) []byte {
			return []byte(`{"error":{"code":500,"err_code":10047,"description":"insufficient storage resources available"}}`)
		})
		for _, line := range []string{"recv", "run", "run --replicas 3", "run --bucket-bytes 1000000000"} {
			_, hint, _ := strings.Cut(run(exit.Failed, line, io.Discard), "hint:")

			contains(t, "the hint of "+line, hint, "raise that limit")
			for _, flag := range []string{"--replicas", "--bucket-bytes"} {
				if got, want := strings.Contains(hint, flag), strings.Contains(line, flag); got != want {
					t.Errorf("%s: the hint %q names %s: %v, want %v", line, hint, flag, got, want)
				}
			}
		}
	})
}

// Before a restore, all processes are stopped, so none would open a bucket that they have recreated.
func TestHintOpensAClosedBucketForABackup(t *testing.T) {
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, run lineRunner) {
		run(exit.OK, jobRunLine, io.Discard)
		js := natstest.JetStream(t, s.Connect())
		settings := natstest.Stream(t, js, "KV_fab_shop_production").CachedInfo().Config
		natstest.DeleteStream(t, js, settings.Name)
		natstest.CreateStream(t, js, settings)
		backup := "fabric backup " + filepath.Join(t.TempDir(), "shop.zip")

		run(exit.OK, hintedCommand(t, run(exit.Failed, backup, io.Discard)), io.Discard)

		run(exit.OK, backup, io.Discard)
	})
}
