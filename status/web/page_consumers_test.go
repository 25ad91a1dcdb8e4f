//go:build unix

package web_test

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"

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
