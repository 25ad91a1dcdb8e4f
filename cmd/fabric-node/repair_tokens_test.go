package main

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The role admin cannot move the records. With the subjects that the error names, it can.
func TestRepairNamesThePermissionsOfAMove(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	conf := expect(t, exit.OK, "permissions", "-k", "shop", "--accounts", "shared", "root=admin").out
	conf = strings.ReplaceAll(conf, "$FABRIC_PASSWORD_root", "p")
	repair := func(conf string, want int) string {
		shop := inShop(t, "nats://root:p@"+serverWith(t, conf))
		shop(exit.OK, "lock -i root x -- true")
		return shop(want, fmt.Sprint("fabric repair -i root --min-token ", time.Now().Add(time.Minute).UnixMicro())).errs
	}

	refusal := repair(conf, exit.Connect)
	named := regexp.MustCompile(`publish to (\$JS[^ ]+(?:, \$JS[^ ]+)+), which no role includes`).FindStringSubmatch(refusal)
	if named == nil {
		t.Fatalf("the error is %q, want the subjects that no role includes", refusal)
	}
	const allowed = `"$JS.API.INFO"`
	repair(strings.Replace(conf, allowed, allowed+`, "`+strings.ReplaceAll(named[1], ", ", `", "`)+`"`, 1), exit.OK)
}

// Raising the tokens does not need all replicas, but any other step must still succeed.
func TestRepairRaisesTheTokensWithAReplicaDown(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	natstest.Check(t, joinShop(t, s.URL(), "a", func(c *fabric.Config) { c.Lease = time.Second }).Leave(t.Context()))
	info := natstest.Stream(t, natstest.JetStream(t, s.Connect()), "KV_fab_shop_production").CachedInfo()
	info.Config.Replicas = 3
	info.Cluster = &jetstream.ClusterInfo{Leader: "a", Replicas: []*jetstream.PeerInfo{{Name: "b", Current: true}, {Name: "c", Offline: true}}}
	reply := natstest.Must(json.Marshal(info))(t)
	s.Intercept("$JS.API.STREAM.INFO.KV_fab_shop_production", func([]byte) []byte { return reply })

	shop(exit.Timeout, "fabric repair --timeout 1s")
	shop(exit.OK, "fabric repair --min-token 1 --timeout 4s").stderr("2 of 3 replicas are current", "tokens are above 1")

	s.Intercept("$JS.API.STREAM.INFO.fab_shop_production_history", func([]byte) []byte { return nil })
	shop(exit.Timeout, "fabric repair --min-token 1 --timeout 2s").nowhere("tokens are above")
}
