package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestReport(t *testing.T) {
	for _, tt := range []struct {
		name           string
		err            error
		output         string
		hideJSON       bool
		stdout, stderr string
	}{
		{name: "none"},
		{name: "silent", err: &exit.Error{Code: 3}, output: "json"},
		{name: "signal", err: exit.SignalError{Signal: syscall.SIGINT}, output: "json"},
		{name: "pipe", err: syscall.EPIPE},
		{name: "text", err: errors.New("boom"), stderr: "error: boom\n"},
		{
			name: "hint", err: fmt.Errorf("send to x: %w", fabric.ErrNoPeer),
			stderr: "error: send to x: fabric: no such peer\nhint:  see who is here: fabric-node members -k shop -e dev\n",
		},
		{
			name: "object", err: exit.Usagef("bad <x>").See("fabric-node x"), output: "json",
			stdout: `{"error":{"code":2,"message":"bad <x>","hint":"see: fabric-node x"}}` + "\n",
			stderr: "error: bad <x>\nhint:  see: fabric-node x\n",
		},
		{
			name: "no hint", err: errors.New("boom"), output: "ndjson",
			stdout: `{"error":{"code":1,"message":"boom"}}` + "\n", stderr: "error: boom\n",
		},
		{name: "wrapped command", err: errors.New("boom"), output: "json", hideJSON: true, stderr: "error: boom\n"},
		{
			name: "secret", err: fmt.Errorf("dial nats://u:pw@h: no"), output: "json",
			stdout: `{"error":{"code":1,"message":"dial nats://***@h: no"}}` + "\n", stderr: "error: dial nats://***@h: no\n",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var stdout, stderr bytes.Buffer
			a := &cli.App{Stdout: &stdout, Stderr: &stderr, Told: &stderr, Started: true, HideJSON: tt.hideJSON}
			a.Opts = cli.Options{Cluster: "shop", Env: "dev", Output: tt.output}
			if got, want := a.Report(tt.err, nil), exit.Code(tt.err); got != want {
				t.Errorf("code %d, want %d", got, want)
			}
			if stdout.String() != tt.stdout || stderr.String() != tt.stderr {
				t.Errorf("stdout %q, want %q\nstderr %q, want %q", &stdout, tt.stdout, &stderr, tt.stderr)
			}
		})
	}
}

// The command that a hint names reaches the same server.
func TestHintsNameTheServer(t *testing.T) {
	for args, want := range map[string]string{
		"":                       "-k fabric -e production",
		"-s nats://h:1 -k shop":  "-k shop -e production -s nats://h:1",
		"-r h1,h2":               "-k fabric -e production -s h1,h2",
		"-s nats://u:secret@h:1": "-k fabric -e production -s nats://h:1",
		"-s nats://token@h:1,h2": "-k fabric -e production -s nats://h:1,h2",
		"--context my=prod":      "-k fabric -e production --context my=prod",
		"--context a&b":          "-k fabric -e production --context 'a&b'",
	} {
		a := &cli.App{}
		root := newRoot(a)
		natstest.Check(t, root.ParseFlags(strings.Fields(args)))
		natstest.Check(t, a.Opts.Resolve(root.Flags(), func(string) (string, bool) { return "", false }))
		if got := a.Where(); got != want {
			t.Errorf("%q: %s, want %s", args, got, want)
		}
		a.Opts.PID, a.Opts.PidFlag = "ops", true
		if got := a.Elsewhere(); !strings.HasSuffix(got, " -i ops") {
			t.Errorf("%q -i ops: the commands of status have the flags%s", args, got)
		}
	}
}

// Every error that a user meets comes with what to run next.
func TestHints(t *testing.T) {
	if got := (&cli.App{}).Hint(fabric.ErrPermission); !strings.Contains(got, "-i ") || strings.Contains(got, "allow") {
		t.Errorf("a user without permissions for a random PID gets the hint %q", got)
	}
	a := &cli.App{Opts: cli.Options{Cluster: "shop", Env: "dev", PID: "web-1"}}
	for _, tt := range []struct {
		err  error
		want string
	}{
		{fabric.ErrConnect, "fabric-node server"},
		{fabric.ErrConnect, "--embedded"},
		{fabric.ErrConnect, "-s URL"},
		{fabric.ErrNoJetStream, "nats-server -js"},
		{fabric.ErrOldServer, "2.11"},
		{fabric.ErrNoPeer, "fabric-node members -k shop -e dev"},
		{fabric.ErrUnreachable, "fabric-node members -k shop -e dev"},
		{&fabric.PIDInUseError{PID: "x"}, "--pid"},
		{&balance.ConfigError{Field: "total"}, "-T (total)"},
		{&balance.ConfigError{Field: "Workers"}, "-n (workers)"},
		{balance.ErrMismatch, "--barrier"},
		{consume.ErrMismatch, "--key-token"},
		{&fabric.ConfigError{Field: "Lease"}, "--ttl"},
		{context.DeadlineExceeded, "--timeout"},
		{context.DeadlineExceeded, "fabric-node doctor -k shop -e dev"},
		{fabric.ErrPermission, "allow"},
		{fabric.ErrMailboxFull, "fabric-node mail -k shop -e dev"},
		{&jetstream.APIError{ErrorCode: 10047}, "max_file"},
		{kv.ErrUnwritable, "room on its disk"},
		{fabric.ErrInboxFull, "--mode reliable"},
		{fabric.ErrTooLarge, "--file"},
		{fabric.ErrStream, "fabric-node doctor -k shop -e dev"},
		{nats.ErrNoServers, "-s URL"},
		{embedded.ErrUnprotected, "--tls-cert"},
		{embedded.ErrAddrInUse, "--addr"},
		{embedded.ErrStoreInUse, "--store"},
	} {
		if got := a.Hint(fmt.Errorf("x: %w", tt.err)); !strings.Contains(got, tt.want) {
			t.Errorf("hint(%v) = %q, want %q in it", tt.err, got, tt.want)
		}
	}
}
