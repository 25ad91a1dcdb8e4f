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
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/advice"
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
			stderr: "error: send to x: fabric: no such peer\nhint:  list the members: fabric-node member list -k shop -e dev -s nats://127.0.0.1:4222\n",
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
			a := &cli.App{Stdout: &stdout, Stderr: &stderr, AsyncStderr: &stderr, Started: true, HideJSON: tt.hideJSON}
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

// An advised command reaches the same server and fabric in a shell with other variables.
func TestAdvisedCommandsNameTheirTarget(t *testing.T) {
	t.Setenv("NATS_URL", "")
	resolve := func(env, args string) *cli.App {
		a := &cli.App{}
		root := newRoot(a)
		natstest.Check(t, root.ParseFlags(strings.Fields(args)))
		natstest.Check(t, a.Opts.Resolve(root.Flags(), func(name string) (string, bool) {
			key, value, _ := strings.Cut(env, "=")
			if key != name {
				return "", false
			}
			return value, true
		}))
		return a
	}
	for _, c := range []struct{ env, args, want string }{
		{"", "", "-k fabric -e production -s nats://127.0.0.1:4222"},
		{"", "-s nats://h:1 -k shop", "-k shop -e production -s nats://h:1"},
		{"", "-r h1,h2", "-k fabric -e production -s " + advice.Quote("h1,h2")},
		{"", "-s nats://token@h:1,h2", "-k fabric -e production -s " + advice.Quote("nats://h:1,h2")},
		{"", "--context a&b", "-k fabric -e production --context " + advice.Quote("a&b")},
		{"FABRIC_ENV=staging", "-e production -s h", "-k fabric -e production -s h"},
		{"FABRIC_SERVER=nats://u:secret@h:1", "", "-k fabric -e production -s nats://h:1"},
		{"FABRIC_SERVER=nats://h:1", "--context prod", "-k fabric -e production --context prod"},
		{"NATS_CONTEXT=prod", "", "-k fabric -e production --context prod"},
	} {
		if got, want := resolve(c.env, c.args).Command("status"), "fabric-node status "+c.want; got != want {
			t.Errorf("%s %s: got %s, want %s", c.env, c.args, got, want)
		}
	}

	const login = "nats://u:secret@h:1"
	for server, want := range map[string]string{"nats://h:1": login, "nats://other:1": "nats://other:1"} {
		if got := resolve("FABRIC_SERVER="+login, "-s "+server).Opts.Server; got != want {
			t.Errorf("-s %s connects to %s, want %s", server, got, want)
		}
	}
	got := resolve("", "-s h -i ops").CompleteAdvice(advice.For("fabric", "production").Command("status"))
	if want := "fabric-node status -k fabric -e production -s h -i ops"; got != want {
		t.Errorf("a library's advice became %s, want %s", got, want)
	}
}

// Every error that a user meets comes with what to run next.
func TestHints(t *testing.T) {
	a := &cli.App{Opts: cli.Options{Cluster: "shop", Env: "dev", PID: "web-1"}}
	for _, tt := range []struct {
		err  error
		want string
	}{
		{fabric.ErrConnect, "fabric-node server"},
		{fabric.ErrConnect, "start it again with its store"},
		{fabric.ErrConnect, "-s URL"},
		{fabric.ErrNoJetStream, "nats-server -js"},
		{fabric.ErrOldServer, "2.15.4"},
		{fabric.ErrNoPeer, "fabric-node member list -k shop -e dev"},
		{fabric.ErrUnreachable, "fabric-node member list -k shop -e dev"},
		{&fabric.PIDInUseError{PID: "x"}, "--pid"},
		{&balance.ConfigError{Field: "total"}, "-T (total)"},
		{&balance.ConfigError{Field: "Workers"}, "-n (workers)"},
		{balance.ErrMismatch, "--barrier"},
		{consume.ErrMismatch, "--key-token"},
		{&fabric.ConfigError{Field: "Lease"}, "--ttl"},
		{context.DeadlineExceeded, "--timeout"},
		{context.DeadlineExceeded, "fabric-node doctor -k shop -e dev"},
		{fabric.ErrPermission, "allow"},
		{fabric.ErrMailboxFull, "fabric-node mail list -k shop -e dev"},
		{&jetstream.APIError{ErrorCode: 10047}, "max_file"},
		{&jetstream.APIError{ErrorCode: 10047}, "embedded server"},
		{kv.ErrUnwritable, "free space on its disk"},
		{fabric.ErrInboxFull, "--mode reliable"},
		{fabric.ErrTooLarge, "--file"},
		{fabric.ErrStream, "fabric-node doctor -k shop -e dev"},
		{nats.ErrNoServers, "-s URL"},
	} {
		if got := a.Hint(fmt.Errorf("x: %w", tt.err)); !strings.Contains(got, tt.want) {
			t.Errorf("hint(%v) = %q, want %q in it", tt.err, got, tt.want)
		}
	}
}
