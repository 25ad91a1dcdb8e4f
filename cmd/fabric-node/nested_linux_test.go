package main

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestNestedCommandStaysInItsWrappersFabric(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	production := joinShop(t, url, "web-1")

	const (
		staging = "fabric-node lock -k shop -e staging outer -- "
		send    = "fabric-node send -k shop web-1 "
	)
	for _, tt := range []struct{ script, refusal string }{
		{staging + send + "stray", "add -e staging to follow the wrapper, or -e production for the default"},
		{staging + "fabric-node lock -e staging inner -- true", "add -k shop to follow the wrapper, or -k fabric for"},
		{staging + "fabric-node lock inner -- true", "add -k shop -e staging to follow the wrapper, or -k fabric -e production for"},
		{staging + "fabric-node lock -k other inner -- true", "lead it to other/production"},
		{staging + "fabric-node fabric delete -k shop --yes", "add -e staging"}, // it does not join
		{staging + "fabric-node run -k shop --embedded --addr 127.0.0.1:0", "add -e staging"},

		{script: staging + send + "meant -e production"},
		{script: staging + "env FABRIC_ENV=production " + send + "meant"},
		{script: staging + "fabric-node lock -k shop -e production inner -- " + send + "meant"},
		{script: staging + "fabric-node fabric list"},
	} {
		want := exit.OK
		if tt.refusal != "" {
			want = exit.Usage
		}
		shown, code := openTerminal(t).run(t, url, "set -o pipefail; "+tt.script+" 2>&1 | cat")()
		if code != want || !strings.Contains(shown, tt.refusal) {
			t.Errorf("%s: got exit code %d, want %d and %q:\n%s", tt.script, code, want, tt.refusal, shown)
		}
	}

	if m := natstest.Must(production.Receive(t.Context()))(t); string(m.Data) != "meant" {
		t.Errorf("production got %q, want only what was meant for it", m.Data)
	}
}

// A script may pass its own role to every command, and cron would mail the note each time.
func TestIgnoredRoleIsNotedOnlyAtATerminal(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	for script, want := range map[string]bool{
		"fabric-node permissions -i w --role candidate":                   true,
		"fabric-node permissions -i w --role candidate 2>&1 | cat":        false,
		"fabric-node permissions -i w --role member":                      false,
		"fabric-node permissions -i w --role admin --member":              false,
		"fabric-node permissions --role admin --accounts shared w=member": false,
	} {
		shown, code := openTerminal(t).run(t, "nats://127.0.0.1:1", script)()
		if got := strings.Contains(shown, "--role adds none"); code != exit.OK || got != want {
			t.Errorf("%s: got exit code %d and a note: %t, want 0 and %t:\n%s", script, code, got, want, shown)
		}
	}
}
