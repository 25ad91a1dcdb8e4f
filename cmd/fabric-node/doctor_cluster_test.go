package main

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestDoctorOfFiveServers(t *testing.T) {
	natstest.Gate(t)
	c := natstest.StartSetup(t, 5, natstest.Setup{Config: `accounts { $SYS { users: [{user: system, password: hunter2}] } }`})
	credentials := tempFile(t, "server.json", `{"user":"u","password":"p","system_password":"hunter2","cluster_password":"c"}`)
	t.Setenv("FABRIC_SERVER", c.URL())
	natstest.Check(t, joinShop(t, c.URL(), "a").Leave(t.Context()))
	awaitFixes := func(replicas, voters string) {
		t.Helper()
		natstest.Eventually(t, "doctor's advice", func() bool {
			_, wrong := examine(t, "--credentials", credentials)
			advises := func(check, fix string) bool {
				f, found := wrong[check]
				return found == (fix != "") && strings.Contains(f.Fix, fix)
			}
			t.Log(wrong)
			return advises("replicas", replicas) && advises("voters", voters)
		})
	}

	awaitFixes("--replicas 5", "")
	expect(t, exit.OK, "fabric", "edit", "-k", "shop", "--replicas", "5", "--timeout", "1m")
	awaitFixes("", "")

	name := natstest.Dial(t, c.URLs()[4]).ConnectedServerName()
	c.Stop(4)
	awaitFixes("start or replace that server", "server remove "+name)
}
