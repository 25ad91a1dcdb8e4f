package main

import (
	"fmt"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/doctor"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestDoctorAsksTheSystemAccountAboutSyncing(t *testing.T) {
	natstest.Medium(t)
	credentials := tempFile(t, "server.json", `{"user":"u","password":"p","system_password":"s","cluster_password":"c"}`)
	const advice = "make sure that each server's configuration has"
	start := func(setting string) {
		addr := serverWith(t, fmt.Sprintf(`
			server_name: ams
			jetstream { %s }
			system_account: SYS
			accounts {
				APP { jetstream: enabled, users: [{user: u, password: p}] }
				SYS { users: [{user: system, password: s}] }
			}`, setting))
		t.Setenv("FABRIC_SERVER", "nats://u:p@"+addr)
		joinShop(t, "nats://u:p@"+addr, "a")
	}

	start("")
	finds(t, doctor.Warning, "sync", "before they are synced to disk on ams", "sync_interval: always", "--credentials", credentials)

	start("sync_interval: always")
	expect(t, exit.OK, "doctor", "-k", "shop", "--credentials", credentials).stdout("each write is synced").nowhere(advice)
	expect(t, exit.OK, "doctor", "-k", "shop").stdout(advice)
}

// The lease only gets longer without the permission to ask for early elections.
func TestDoctorAcceptsAnAdminWhoMayNotAskForElections(t *testing.T) {
	natstest.Medium(t)
	addr := serverWith(t, `authorization { users [{user: u, password: p, permissions: {publish: {deny: "$SYS.>"}}}] }`)
	t.Setenv("FABRIC_SERVER", "nats://u:p@"+addr)
	joinShop(t, "nats://u:p@"+addr, "a")

	expect(t, exit.OK, "doctor", "-k", "shop", "--role", "admin").stdout("$SYS.REQ.USER.INFO")
}
