package main

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// consumerTroubles are the troubles of the consumer group ORDERS.
var consumerTroubles = []trouble{{
	name: "stuck key", often: true,
	begin: func(n *troubleFabric) func() {
		n.orders(jetstream.StreamConfig{}, 1)
		n.consumeOrders("--", "sh", "-c", "exit 3")
		return nil
	},
	problems: `^group ORDERS is stuck at message 1 of ORDERS: key k0, \d+ attempts in \w+, the last with exit code 3$`,
	doctor:   1, alerts: "KeysStuck", leader: "web-1", advised: true,
}, {
	name: "skipped message",
	begin: func(n *troubleFabric) func() {
		fixed := filepath.Join(n.t.TempDir(), "fixed")
		n.orders(jetstream.StreamConfig{}, 1)
		n.consumeOrders("--attempts", "1", "--", "test", "-e", fixed)
		return func() { natstest.Check(n.t, os.WriteFile(fixed, nil, 0o600)) }
	},
	problems: `^group ORDERS skipped message 1 of ORDERS \w+ ago`, doctor: 1, alerts: "MessagesSkipped", leader: "web-1", advised: true,
}, {
	name: "group shut down with a backlog", often: true,
	begin: func(n *troubleFabric) func() {
		n.orders(jetstream.StreamConfig{}, 1)
		n.consumeOrders("--", "false")
		n.until("status", `is stuck`, n.status)
		n.stopProcess("bills")
		n.publishOrders(4)
		return nil
	},
	problems: `^group ORDERS has no members, and 5 messages are waiting in ORDERS$`, doctor: 1, alerts: "ConsumerHasNoMembers", leader: "web-1", advised: true,
}, {
	name: "stream that cannot be read",
	begin: func(n *troubleFabric) func() {
		js := n.orders(jetstream.StreamConfig{MaxConsumers: 1}, 1)
		natstest.Must(js.CreateConsumer(n.t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "archive"}))(n.t)
		at := n.consumeOrders("--", "true")
		n.until("/readyz", `^503 .*maximum consumers`, func() string { code, text := get(n.t, at+"/readyz"); return fmt.Sprint(code, " ", text) })
		return func() { natstest.Check(n.t, js.DeleteConsumer(n.t.Context(), "ORDERS", "archive")) }
	},
	problems: `^group ORDERS has been unable to read ORDERS for \w+: .*maximum consumers`, doctor: 2, alerts: "ConsumerFailing", leader: "web-1",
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
	problems: `^group ORDERS lost 15 messages that ORDERS deleted unread$`, doctor: 1, alerts: "MessagesDeletedUnread", leader: "web-1",
	stays: true, // for an hour, because nothing can bring the messages back
}}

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
	at := n.start("bills", "consume", append([]string{"ORDERS", "-i", "bills", "--key-token", "2", "-s", n.url("u")}, rest...)...)
	untilPrinted(n.t, `(?ms)^bills +ORDERS 64/64.*^ORDERS +ORDERS +1 `, n.args("status")...)
	return at
}

// stopProcess sends a process SIGTERM, and waits until it has left the fabric.
func (n *troubleFabric) stopProcess(name string) {
	n.signal(name, syscall.SIGTERM)
	untilPrinted(n.t, `(?m)^`+name+` .* left`, n.args("status")...)
}
