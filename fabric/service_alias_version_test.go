package fabric

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

func TestAliasVersion(t *testing.T) {
	expired := roster.Departure{PID: "x", Inc: 3, Failed: true}
	for name, row := range map[string]struct {
		member roster.Member
		gone   roster.Departure
		want   bool
	}{
		"expired lease":     {roster.Member{Level: 6}, expired, true},
		"leave":             {roster.Member{Level: 6}, roster.Departure{PID: "x"}, false},
		"closed connection": {roster.Member{Level: 6}, roster.Departure{PID: "x", Failed: true, By: roster.Closed}, false},
	} {
		got := aliasVersionOf(&roster.View{Members: []*roster.Member{&row.member}, Gone: []roster.Departure{row.gone}})
		if got != "" != row.want {
			t.Errorf("%s: version %q, want one: %v", name, got, row.want)
		}
	}
}

func TestReplicaMayHaveVanished(t *testing.T) {
	const noServices = `{"no_services":true}`
	expired := roster.Departure{PID: "x", Inc: 3, Failed: true}
	for name, row := range map[string]struct {
		more   string // of the member that departs
		gone   roster.Departure
		epochs uint64
		want   bool
	}{
		"replica, or member of release 0.6.0": {"", expired, 1, true},
		"member without services":             {noServices, expired, 1, false},
		"the same, after a skipped view":      {noServices, expired, 2, true},
		"replica that leaves":                 {"", roster.Departure{PID: "x", Inc: 3}, 2, false},
	} {
		before := &roster.View{Epoch: 5, Members: []*roster.Member{{PID: "x", Inc: 3, Report: lease.ParseReport([]byte(row.more))}}}
		after := &roster.View{Epoch: 5 + row.epochs, Gone: []roster.Departure{row.gone}}
		if got := replicaMayHaveVanished(before, after); got != row.want {
			t.Errorf("%s: got %v, want %v", name, got, row.want)
		}
	}
}

func TestGoldenMessagingOfLevel6(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/messaging.txt")
	s := wire.NewSubjects("c1", "test", "a")
	version := aliasVersionOf(&roster.View{
		Members: []*roster.Member{{PID: "a", Inc: 7, Level: 6, Report: lease.ParseReport([]byte(`{"abandoned_conns":2}`))}, {PID: "b", Inc: 8, Level: 6}},
		Gone:    []roster.Departure{{PID: "w", Inc: 5, Failed: true}, {PID: "x", Inc: 3, Failed: true}, {PID: "y", Inc: 4}},
	})
	for want, subject := range map[string][]byte{
		"orders.created": g.Bytes("topic", []byte(s.Topic("orders.created"))),
		"stock.eu":       g.Bytes("alias", []byte(s.Service(wire.ServiceAlias("stock.eu", version)))),
	} {
		tag := wire.Tag{Kind: wire.KindRequest, ID: 1, Nonce: wire.Random(wire.NonceLen), Secret: wire.Random(wire.SecretLen)}
		m := &nats.Msg{Subject: string(subject), Reply: string(tag.Append([]byte(s.Reply("a", wire.Nobody))))}
		if got := decodeTraffic(s, m)[0]; got.Name != want || got.Invalid != "" {
			t.Errorf("a tap shows %s as %+v, want the name %s", subject, got, want)
		}
	}

	g.Bytes("names", []byte(wire.TypeAliasPing+" "+wire.HeaderGroupOwner))
	want := wire.Vitals{Unread: true}
	if got, ok := wire.ParseVitals(g.Bytes("vitals", want.Append(nil))); !ok || got != want {
		t.Errorf("vitals are read as %+v, %v, want %+v", got, ok, want)
	}
}
