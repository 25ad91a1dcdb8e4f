package main

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A question may stay open for any time, so what was unused before it may be in use when the answer comes.
func TestDeletionChecksAgainAfterItsQuestion(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	for _, tt := range []struct {
		name, line string
		guest      bool
	}{
		{"a member", "fabric delete", false},
		{"a job process", "fabric delete", true},
		{"the owner of the mailbox", "mail delete web-1", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			url, display := natstest.Start(t).URL(), openTerminal(t)
			natstest.Check(t, joinShop(t, url, "web-1", withMailbox).Leave(t.Context()))
			untilPrinted(t, `"members": ?\[\]`, "status", "-k", "shop", "-s", url, "-o", "json")
			args := append(strings.Fields(tt.line), "-k", "shop", "-s", url)
			code := natstest.Go(func() int { return run(t.Context(), args, display.tty, display.tty, display.tty) })
			display.until(t, "Type yes")
			joinShop(t, url, "web-1", func(c *fabric.Config) { c.Guest = tt.guest })
			display.typeKeys(t, "yes\n")
			if got := natstest.Await(t, "the exit code", code); got != exit.Failed {
				t.Errorf("exit code %d, want %d", got, exit.Failed)
			}
			contains(t, "the terminal", display.close(), "in use")
			inShop(t, url)(exit.OK, "mail list").stdout("web-1")
		})
	}
}
