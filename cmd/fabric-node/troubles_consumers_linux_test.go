package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// consumerTroubles are the troubles of the consumer group ORDERS.
var consumerTroubles = []trouble{{
	name: "stuck key", inCI: true,
	begin: func(n *troubleFabric) func() {
		n.orders(jetstream.StreamConfig{}, 1)
		n.consumeOrders("--", "sh", "-c", "exit 3")
		return nil
	},
	problems: `^group ORDERS is stuck at message 1 of ORDERS: key k0, \d+ attempts in \w+, the last with exit code 3$`,
	doctor:   1, alerts: "consumer_stuck", leader: "web-1", advised: true,
}, {
	name: "skipped message",
	begin: func(n *troubleFabric) func() {
		fixed := filepath.Join(n.t.TempDir(), "fixed")
		n.orders(jetstream.StreamConfig{}, 1)
		n.consumeOrders("--attempts", "1", "--", "test", "-e", fixed)
		return func() { natstest.Check(n.t, os.WriteFile(fixed, nil, 0o600)) }
	},
	problems: `^group ORDERS skipped message 1 of ORDERS \w+ ago`, doctor: 1, alerts: "consumer_skipped", leader: "web-1", advised: true,
}, {
	name: "group shut down with a backlog", inCI: true,
	begin: func(n *troubleFabric) func() {
		n.orders(jetstream.StreamConfig{}, 1)
		n.consumeOrders("--", "false")
		n.until("status", `is stuck`, n.status)
		n.stopProcess("bills")
		n.publishOrders(4)
		return nil
	},
	problems: `^group ORDERS has no members, and 5 messages are waiting in ORDERS$`, doctor: 1, alerts: "consumer_no_members", leader: "web-1", advised: true,
}, {
	name: "stream that cannot be read",
	begin: func(n *troubleFabric) func() {
		js := n.orders(jetstream.StreamConfig{MaxConsumers: 1}, 1)
		natstest.Must(js.CreateConsumer(n.t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "archive"}))(n.t)
		at := n.consumeOrders("--", "true")
		n.until("/readyz", `^503 .*maximum consumers`, func() string { code, text := get(n.t, at+"/readyz"); return fmt.Sprint(code, " ", text) })
		return func() { natstest.Check(n.t, js.DeleteConsumer(n.t.Context(), "ORDERS", "archive")) }
	},
	problems: `^group ORDERS has been unable to read ORDERS for \w+: .*maximum consumers`, doctor: 2, alerts: "consumer_failing", leader: "web-1",
}, {
	name: "output that cannot be stored",
	begin: func(n *troubleFabric) func() {
		js := n.orders(jetstream.StreamConfig{}, 3)
		bills := jetstream.StreamConfig{
			Name: "BILLS", Subjects: []string{"bills.>"}, AllowAtomicPublish: true, AllowRollup: true, MaxMsgs: 1, Discard: jetstream.DiscardNew,
		}
		natstest.CreateStream(n.t, js, bills)
		natstest.Must(js.Publish(n.t.Context(), "bills.old", nil))(n.t)
		cfg := consume.Config{Stream: "ORDERS", Group: "ORDERS", KeyToken: 2, Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"}}
		c := natstest.Must(consume.Join(n.t.Context(), joinShop(n.t, n.url("u"), "bills"), cfg))(n.t)
		go c.Handle(n.t.Context(), func(_ context.Context, m *consume.Message) error {
			m.Publish("bills.of."+m.Key, nil)
			return nil
		})
		return func() {
			bills.MaxMsgs = -1
			natstest.UpdateStream(n.t, js, bills)
		}
	},
	problems: `^group ORDERS has been unable to store its outputs for \w+: `, doctor: 2, alerts: "consumer_failing", leader: "web-1",
}, {
	name: "messages deleted unread",
	begin: func(n *troubleFabric) func() {
		n.orders(jetstream.StreamConfig{MaxMsgs: 5}, 0)
		n.consumeOrders("--", "true")
		n.stopProcess("bills")
		n.publishOrders(20)
		n.consumeOrders("--", "true")
		n.until("the log", `deleted from the stream.*15`, n.procs["bills"].log.String)
		return nil
	},
	problems: `^group ORDERS lost 15 messages that ORDERS deleted unread$`, doctor: 1, alerts: "consumer_messages_lost", leader: "web-1", advised: true,
}, {
	name: "messages deleted without members",
	begin: func(n *troubleFabric) func() {
		js := n.orders(jetstream.StreamConfig{}, 0)
		n.consumeOrders("--", "true")
		n.stopProcess("bills")
		n.publishOrders(3)
		natstest.Check(n.t, natstest.Stream(n.t, js, "ORDERS").Purge(n.t.Context()))
		return nil
	},
	problems: `^group ORDERS lost 3 messages that ORDERS deleted unread$`, doctor: 1, alerts: "consumer_messages_lost", leader: "web-1", advised: true,
}, {
	name: "possible loss in a partitioned stream",
	begin: func(n *troubleFabric) func() {
		n.orders(jetstream.StreamConfig{MaxMsgs: 5, SubjectTransform: &jetstream.SubjectTransformConfig{
			Source: "ORDERS.*", Destination: "ORDERS.{{wildcard(1)}}.{{partition(64,1)}}",
		}}, 0)
		n.consumeOrders("--partition-token", "3", "--", "true")
		n.stopProcess("bills")
		n.publishOrders(20)
		n.consumeOrders("--partition-token", "3", "--", "true")
		return nil
	},
	problems: `^group ORDERS may have lost up to 15 messages that ORDERS deleted unread$`,
	doctor:   1, alerts: "consumer_messages_lost", leader: "web-1", advised: true,
}, {
	name: "invalid partition number",
	begin: func(n *troubleFabric) func() {
		n.orders(jetstream.StreamConfig{}, 2)
		n.consumeOrders("--partition-token", "3", "--partitions", "64", "--", "true")
		untilPrinted(n.t, `cannot handle 2 messages`, n.args("consumer", "show", "ORDERS")...)
		return nil
	},
	problems: `^group ORDERS cannot handle 2 messages of ORDERS without a valid partition number; the latest is message 2$`,
	doctor:   1, alerts: "consumer_invalid_partition", leader: "web-1", advised: true,
}, {
	name:     "killed member that had skipped messages",
	begin:    func(n *troubleFabric) func() { n.killAfterSkips(); return nil },
	problems: `^bills failed on \S+ \w+ ago and has not rejoined$`, doctor: 1, alerts: "member_failed", history: `bills failed`, leader: "web-1", advised: true,
}}

// killAfterSkips skips messages on request, and kills a member that has some of their partitions. It checks that the count
// of skipped messages stays the same and their alert silent, until the other member has taken over.
func (n *troubleFabric) killAfterSkips() {
	const skips = 8
	const series = `natsfabric_stream_skipped_messages{fabric="shop/production",group="ORDERS",instance="web-2"}`
	n.orders(jetstream.StreamConfig{}, skips)
	n.consumeOrders("--", "false")
	for seq := range skips {
		n.do(0, "consumer", "skip", "ORDERS", fmt.Sprint(seq+1))
	}
	n.start("standby", "consume", "ORDERS", "--group", "ORDERS", "-i", "standby", "--key-token", "2", "-s", n.url("u"), "--", "false")
	untilPrinted(n.t, `(?m)^standby +ORDERS 32/64`, n.args("status")...)
	untilPrinted(n.t, `(?m)^ *\d+ +bills `, n.args("consumer", "show", "ORDERS")...)
	n.until("the metrics", fmt.Sprintf("^%d$", skips), func() string { return fmt.Sprint(n.scrape()[series]) })
	time.Sleep(troubleLease) // otherwise standby would count as the replacement of bills

	scrapes := []map[string]float64{n.scrape()}
	n.signal("bills", syscall.SIGKILL)
	counts := map[uint64]bool{} // of status, which has no cache and so shows shorter dips than the metrics do
	var tookOver time.Time
	n.until("status, until after the takeover", `^true$`, func() string {
		var f status.Fabric
		if _, out, _ := runCLI(n.t, n.args("status", "-o", "json")...); json.Unmarshal([]byte(out), &f) != nil || len(f.Streams) != 1 {
			return out
		}
		counts[f.Streams[0].Skipped] = true
		scrapes = append(scrapes, n.scrape())
		if m := f.Member("standby"); tookOver.IsZero() && m != nil && len(m.Holds) == 1 && m.Holds[0].Count == 64 {
			tookOver = time.Now()
		}
		return fmt.Sprint(!tookOver.IsZero() && time.Since(tookOver) > 2*time.Second) // standby has then stored a new report
	})
	if len(counts) != 1 || !counts[skips] {
		n.t.Errorf("status has shown these counts of skipped messages: %v, want only %d", counts, skips)
	}
	for i, scrape := range scrapes {
		if got, ok := scrape[series]; ok && got != skips {
			n.t.Errorf("scrape %d of %d has %v skipped messages, want %d", i, len(scrapes), got, skips)
		}
	}
	n.neverFires("consumer_skipped", scrapes)
}

// orders creates the stream ORDERS with count messages.
func (n *troubleFabric) orders(cfg jetstream.StreamConfig, count int) jetstream.JetStream {
	js := n.jetStream()
	cfg.Name, cfg.Subjects = "ORDERS", []string{"ORDERS.>"}
	natstest.CreateStream(n.t, js, cfg)
	n.publishOrders(count)
	return js
}

func (n *troubleFabric) publishOrders(count int) {
	js := n.jetStream()
	for i := range count {
		natstest.Must(js.Publish(n.t.Context(), fmt.Sprint("ORDERS.k", i), nil))(n.t)
	}
}

// consumeOrders starts the member bills, waits until it reports, and returns the address of its HTTP server.
func (n *troubleFabric) consumeOrders(rest ...string) string {
	at := n.start("bills", "consume", append([]string{"ORDERS", "--group", "ORDERS", "-i", "bills", "--key-token", "2", "-s", n.url("u")}, rest...)...)
	untilPrinted(n.t, `(?ms)^bills +ORDERS 64/64.*^ORDERS +ORDERS +1 `, n.args("status")...)
	return at
}

// stopProcess sends a process SIGTERM, and waits until it has left the fabric.
func (n *troubleFabric) stopProcess(name string) {
	n.signal(name, syscall.SIGTERM)
	untilPrinted(n.t, `(?m)^`+name+` .* left`, n.args("status")...)
}
