//go:build unix

package web_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status/web"
)

func TestPageShowsResetOfConsumerGroup(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := newTestFabric(t, web.Config{})
	a := c.join("a")
	for key, record := range map[string]any{
		consumerecord.ReportKey("a", "crawl"): consumerecord.Report{PID: "a", Inc: a.Incarnation(), Group: "crawl", Stream: "PAGES"},
		consumerecord.ResetKey("crawl"):       consumerecord.Reset{ID: "r", Seq: 111, PID: "ops"},
	} {
		m := &nats.Msg{Subject: "$KV.fab_shop_production." + key, Data: natstest.Must(json.Marshal(record))(t), Header: nats.Header{"Fab-Guard": {"0"}}}
		natstest.Must(c.conns["a"].RequestMsg(m, waitTimeout))(t)
	}
	open(t, c.url).until("#streams", "reset to message 112 by ops")
}

// A snapshot has only 20 of the 27 keys, and the page lists five.
func TestPageSearchesPostponedKeys(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	js := natstest.JetStream(t, c.s.Connect())
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "HOOKS", Subjects: []string{"hooks.*"}})
	for i := range 27 {
		natstest.Must(js.Publish(t.Context(), fmt.Sprintf("hooks.customer-%02d", i+1), nil))(t)
	}
	consumer := natstest.Must(consume.Join(t.Context(), c.joinSteadily("a"), consume.Config{Stream: "HOOKS", Group: "posts", KeyToken: 2}))(t)
	go consumer.Handle(t.Context(), func(context.Context, *consume.Message) error { return consume.Postpone(time.Hour) })
	b := open(t, c.url)
	b.until("#streams", "27 postponed keys in all")

	b.search("customer-12")
	b.until("#streams", "customer-12: message 12")

	b.search("customer-25")
	b.hasChildren("streams", 0)
	b.becomes("document.body.innerText", "covers only the oldest stuck and postponed keys of posts")
	b.lacks("Nothing matches the search")
	b.checkConsole()
}
