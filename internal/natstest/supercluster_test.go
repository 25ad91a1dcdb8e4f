package natstest

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

func TestSuperclusterDelaysAndCutsItsGateways(t *testing.T) {
	Slow(t)
	t.Parallel()
	const delay = 30 * time.Millisecond
	c := StartSupercluster(t, delay, 2, 1)
	east, west := Dial(t, c.RegionURL(0)), Dial(t, c.RegionURL(1))
	if got, want := west.ConnectedClusterName(), c.RegionName(1); got != want {
		t.Fatalf("the second region is called %q, want %q", got, want)
	}
	Subscribe(t, west, "ping", func(m *nats.Msg) { m.Respond(nil) })
	ping := func() error {
		_, err := east.Request("ping", nil, time.Second)
		return err
	}
	Eventually(t, "a reply from the other region", func() bool { return ping() == nil })

	began := time.Now()
	Request(t, east, "ping", nil)
	if got := time.Since(began); got < 2*delay {
		t.Errorf("a round trip took %v, want at least %v", got, 2*delay)
	}

	for _, p := range c.Gateways() {
		p.Sever()
	}
	Eventually(t, "no responders", func() bool { return errors.Is(ping(), nats.ErrNoResponders) })
	c.HealGateways()
	c.WaitReady()
	Eventually(t, "a reply after the cut", func() bool { return ping() == nil })
}
