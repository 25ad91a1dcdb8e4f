package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A script that repeats retry --all keeps its exit code, but the operator learns what is gone.
func TestRetryAllCountsDeletedMessages(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	js := natstest.JetStream(t, s.Connect())
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	for _, customer := range []string{"ada", "bob", "eve"} {
		natstest.Must(js.Publish(t.Context(), "orders."+customer, nil))(t)
	}

	cfg := consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2, Attempts: 1}
	c := natstest.Must(consume.Join(t.Context(), joinShop(t, s.URL(), "worker"), cfg))(t)
	go c.Handle(t.Context(), func(context.Context, *consume.Message) error { return errors.New("no database") })
	untilPrinted(t, `"skipped":\[1,2,3\]`, "consumer", "show", "bills", "-o", "ndjson", "-k", "shop", "-s", s.URL())

	shop, stream := inShop(t, s.URL()), natstest.Stream(t, js, "ORDERS")
	natstest.Check(t, stream.DeleteMsg(t.Context(), 1))
	natstest.Check(t, stream.DeleteMsg(t.Context(), 3))
	shop(exit.OK, "consumer retry bills --all --timeout 1m").stderr("retried 1 skipped message", "deleted=2")

	natstest.Check(t, stream.Purge(t.Context()))
	shop(exit.OK, "consumer retry bills --all --timeout 1m").stderr("retried 0 skipped messages", "deleted=3")
}

// Counting a backlog may take longer than the default timeout, but not than one that was given.
func TestConsumerShowCountsOnASlowLink(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	const headerBytes, perSecond = 2000, 100
	const backlog = perSecond * int(cli.DefaultTimeout/time.Second)
	s := natstest.Start(t)
	js := natstest.JetStream(t, s.Connect())
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	order := &nats.Msg{Subject: "orders.ada", Header: nats.Header{"Token": {strings.Repeat("x", headerBytes)}}}
	for range backlog {
		natstest.Must(js.PublishMsg(t.Context(), order))(t)
	}
	cfg := consume.Config{Stream: "ORDERS", Group: "bills"}
	natstest.Must(consume.Join(t.Context(), joinShop(t, s.URL(), "worker"), cfg))(t)

	proxy := natstest.NewProxy(t, strings.TrimPrefix(s.URL(), "nats://"), 1)
	proxy.Rate(perSecond * headerBytes)
	shop := inShop(t, "nats://"+proxy.Addr())
	shop(exit.OK, "consumer show bills").stdout(fmt.Sprint(backlog, " messages"))
	shop(exit.Timeout, "consumer show bills --timeout 1s")
}

func TestConsumerCommandsReadOnlyTheirGroup(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	s := natstest.Start(t)
	natstest.CreateStream(t, natstest.JetStream(t, s.Connect()), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	node := joinShop(t, s.URL(), "worker")
	for _, group := range []string{"bills", "mails"} {
		c := natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: group}))(t)
		natstest.Check(t, c.Leave(t.Context()))
	}
	natstest.Check(t, node.Leave(t.Context()))
	nc := s.Connect()
	requests := natstest.Must(nc.SubscribeSync("$JS.API.>"))(t)
	natstest.Flush(t, nc)
	shop := inShop(t, s.URL())
	readsOther := func(code int, line string) (found bool) {
		shop(code, line)
		natstest.Flush(t, nc)
		for m, err := requests.NextMsg(0); err == nil; m, err = requests.NextMsg(0) {
			found = found || strings.Contains(m.Subject+string(m.Data), "mails")
		}
		return found
	}

	if !readsOther(exit.OK, "consumer list") {
		t.Fatal("the test does not see the requests of consumer list")
	}
	for line, code := range map[string]int{
		"consumer show bills": exit.OK, "consumer dismiss bills": exit.OK, "consumer retry bills --all": exit.OK,
		"consumer skip bills 1": exit.NotFound, "consumer delete bills --dry-run": exit.OK,
		"consumer reset bills --from start --dry-run": exit.OK,
	} {
		if readsOther(code, line) {
			t.Errorf("%s reads the group mails", line)
		}
	}
}

func TestConsumerVerbs(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	until := func(pattern, line string) {
		t.Helper()
		untilPrinted(t, pattern, append(strings.Fields(line), "-k", "shop", "-s", s.URL())...)
	}
	js := natstest.JetStream(t, s.Connect())
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	for _, customer := range []string{"ada", "bob", "eve"} {
		natstest.Must(js.Publish(t.Context(), "orders."+customer, nil))(t)
	}
	shop(exit.OK, "consumers").stderr("has no consumer groups")

	node := joinShop(t, s.URL(), "worker")
	c := natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2}))(t)
	var fixed atomic.Bool
	var handled atomic.Int32
	go c.Handle(t.Context(), func(_ context.Context, m *consume.Message) error {
		if m.Key != "eve" && !fixed.Load() {
			return errors.New("no database\nno cache")
		}
		handled.Add(1)
		return nil
	})
	until(`(?s)members +worker.*no database; no cache.*fabric-node consumer skip bills 1 -k shop`, "consumer show bills")
	shop(exit.OK, "consumer list").stdout("bills", "ORDERS")
	shop(exit.NotFound, "consumer show bils").stderr(`no consumer group "bils"`, "did you mean bills?", "fabric-node consumer list")
	offers(t, s.URL(), "consumer skip bills", "1 2")
	shop(exit.NotFound, "consumer show ORDERS").stderr("one of its groups: bills")
	shop(exit.NotFound, "consumer skip bills 99")
	shop(exit.Failed, "consumer delete bills --yes").stderr("in use by worker")

	shop(exit.Failed, "consumer reset bills --from start --yes").stderr("in use by worker")

	shop(exit.OK, "consumer skip bills 1 --timeout 1m -o ndjson").stdout(`{"group":"bills","action":"skip","seq":1,"count":1}`)
	shop(exit.OK, "consumer skip bills 2 --timeout 1m").stderr("fabric-node consumer retry bills 2 -k shop")
	until(`"skipped":\[1,2\]`, "consumer show bills -o ndjson")
	offers(t, s.URL(), "consumer retry bills", "1 2")
	shop(exit.OK, "consumer show bills").stdout("2 messages, with the sequences 1, 2")
	fixed.Store(true)
	shop(exit.OK, "consumer retry bills --all --timeout 1m").stderr("retried 2 skipped messages")
	until(`"skipped":\[\]`, "consumer show bills -o ndjson")
	if got := handled.Load(); got != 3 {
		t.Errorf("%d messages were handled, want 3", got)
	}

	shop(exit.OK, "consumer dismiss bills -o ndjson").stdout(`{"group":"bills","dismissed":false}`)
	shop(exit.NotFound, "consumer dismiss bils").stderr("did you mean bills?")

	natstest.Check(t, node.Leave(t.Context()))
	until("would delete consumer group bills", "consumer delete bills --dry-run")
	shop(exit.Usage, "consumer reset bills").stderr("--from is missing")
	shop(exit.Usage, "consumer reset bills --from soon").stderr("--from", "start, new")
	shop(exit.Usage, "consumer reset bills --from 5 --yes").stderr("--from", "ends at sequence 3")
	shop(exit.Usage, "consumer reset bills --from 2").stderr("use --yes")
	shop(exit.NotFound, "consumer reset bils --from 2").stderr("did you mean bills?")
	shop(exit.OK, "consumer reset bills --from start --dry-run").stdout("would reset consumer group bills to message 1 of ORDERS: 3 messages would be handled again")
	shop(exit.OK, "consumer reset bills --from 2 --yes -o ndjson").stdout(`{"group":"bills","stream":"ORDERS","seq":2,"repeated":2,"passed_over":0,"dry_run":false}`)
	shop(exit.OK, "consumer reset bills --from new --yes").stdout("0 messages will be handled again, and 2 messages passed over")
	until(`RESET\n.*bills.*to 4, `, "status")
	until("reset consumer group bills to message 4 of ORDERS", "history")
	shop(exit.Usage, "consumer delete bills").stderr("use --yes")
	shop(exit.OK, "consumer rm bills --yes -o ndjson").stdout(`{"kind":"consumer","name":"bills","dry_run":false}`)
	shop(exit.OK, "consumer list -o ndjson").stdout(`{"consumers":[]}`)
	shop(exit.OK, "status -o json").nowhere("bills")
}
