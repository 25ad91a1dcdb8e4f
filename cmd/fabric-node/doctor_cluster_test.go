package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/doctor"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/embedded"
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
	untilPrinted(t, "sync_interval: always", "doctor", "-k", "shop") // replicas do not replace syncing
	expect(t, exit.OK, "fabric", "edit", "-k", "shop", "--replicas", "5", "--timeout", "1m")
	awaitFixes("", "")

	name := natstest.Dial(t, c.URLs()[4]).ConnectedServerName()
	c.Stop(4)
	awaitFixes("start or replace that server", "server remove "+name)
}

// Servers a and c reach each other through proxies, which then drop everything.
func TestDoctorNamesABrokenLink(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	credentials := tempFile(t, "server.json", `{"user":"u","password":"p","system_password":"hunter2","cluster_password":"c"}`)
	var listen []string
	for range 3 {
		listen = append(listen, fmt.Sprint("127.0.0.1:", must(natstest.FreePort())))
	}
	toA, toC := natstest.NewProxy(t, listen[0], 1), natstest.NewProxy(t, listen[2], 1)
	var servers []*embedded.Server
	for i, member := range []struct {
		name, advertised string
		routes           []string
	}{
		{"a", toA.Addr(), []string{listen[0], listen[1], toC.Addr()}},
		{"b", listen[1], listen},
		{"c", toC.Addr(), []string{toA.Addr(), listen[1], listen[2]}},
	} {
		srv := natstest.Must(embedded.Start(t.Context(), embedded.Config{
			Name: member.name, Listen: listen[i], Routes: member.routes, Credentials: credentials, StoreDir: embedded.Temporary,
			Options: func(o *server.Options) { o.Cluster.Advertise = member.advertised },
		}))(t)
		t.Cleanup(func() { srv.Shutdown(t.Context()) })
		servers = append(servers, srv)
	}
	for _, srv := range servers {
		natstest.Eventually(t, srv.Name()+" to be ready", func() bool { return srv.Ready() == nil })
	}
	examineAt := func(srv *embedded.Server) map[string]doctor.Finding {
		_, wrong := examine(t, "--credentials", credentials, "-s", srv.ClientURL(), "--ignore-discovered")
		return wrong
	}
	natstest.Eventually(t, "all routes", func() bool { return examineAt(servers[0])["routes"].Message == "" })

	for _, proxy := range []*natstest.Proxy{toA, toC} {
		proxy.Cut()
		proxy.Reset()
	}
	for _, srv := range servers {
		var wrong map[string]doctor.Finding
		natstest.Eventually(t, "doctor at "+srv.Name()+" to name the link", func() bool {
			wrong = examineAt(srv)
			return strings.HasPrefix(wrong["routes"].Message, "a and c have no route")
		})
		if fix := wrong["voters"].Fix; strings.Contains(fix, "server remove") {
			t.Errorf("doctor at %s advises removing a running server: %s", srv.Name(), fix)
		}
		natstest.Check(t, srv.Ready())
	}
	natstest.Check(t, servers[1].Health())
}
