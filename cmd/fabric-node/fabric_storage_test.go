package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestBucketFillsAndGrows(t *testing.T) {
	natstest.Gate(t)
	s := natstest.Start(t)
	t.Setenv("FABRIC_SERVER", s.URL())
	node := joinShop(t, s.URL(), "a", func(c *fabric.Config) { c.BucketBytes = 1 << 20 })
	natstest.Check(t, node.Leave(t.Context()))
	js := natstest.JetStream(t, s.Connect())
	values := 0
	store := func(bytes int) (*jetstream.PubAck, error) {
		values++
		return js.Publish(t.Context(), fmt.Sprint("$KV.fab_shop_production.d.g.k", values), []byte(strings.Repeat("x", bytes)))
	}

	natstest.Must(store(400 << 10))(t)
	natstest.Must(store(400 << 10))(t)
	expect(t, exit.OK, "status", "-k", "shop").nowhere("% full")
	natstest.Must(store(30 << 10))(t)
	expect(t, exit.OK, "status", "-k", "shop").stdout("81% full", "--bucket-bytes 2097152")

	for bytes := 128 << 10; bytes > 0; bytes /= 2 {
		store(bytes) // fails if it does not fit
	}
	if code, _, errs := runCLI(t, "lock", "-k", "shop", "--ttl", "1s", "--timeout", "1s", "x", "--", "true"); code == exit.OK || !strings.Contains(errs, "--bucket-bytes") {
		t.Errorf("lock with a full bucket: exit code %d: %s", code, errs)
	}

	expect(t, exit.Usage, "fabric", "edit", "-k", "shop", "--bucket-bytes", "1000").stderr("can only be raised")
	expect(t, exit.OK, "fabric", "edit", "-k", "shop", "--bucket-bytes", "2097152", "--dry-run").stdout("would set max_bytes")
	expect(t, exit.OK, "fabric", "edit", "-k", "shop", "--bucket-bytes", "2097152", "--history-size", "3").stdout("set max_bytes: 1048576 -> 2097152")
	expect(t, exit.OK, "status", "-k", "shop").nowhere("% full")
	expect(t, exit.OK, "fabric", "list").stdout("1.0MiB", "5.0MiB")
	expect(t, exit.OK, "fabric", "list", "-o", "json").stdout(`"reserved_bytes": 5242880`)
}
