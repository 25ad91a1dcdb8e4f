package main

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The process of a job is no member, but it would make a deleted fabric anew.
func TestRemoveWaitsForGuests(t *testing.T) {
	url := natstest.Start(t).URL()
	t.Setenv("FABRIC_SERVER", url)
	guest := joinShop(t, url, "job-1", func(c *fabric.Config) { c.Guest = true })
	if _, _, errs := runCLI(t, "members", "-k", "shop"); !strings.Contains(errs, "1 guest for jobs (job-1 on ") {
		t.Errorf("members does not name the guest: %s", errs)
	}
	if code, _, errs := runCLI(t, "remove", "-k", "shop", "--yes"); code != exit.Failed || !strings.Contains(errs, "job-1 on ") {
		t.Errorf("beside a guest: exit code %d: %s", code, errs)
	}
	natstest.Check(t, guest.Leave(t.Context()))
	if code, _, errs := runCLI(t, "remove", "-k", "shop", "--yes"); code != exit.OK {
		t.Errorf("after the guest has left: exit code %d: %s", code, errs)
	}
}
