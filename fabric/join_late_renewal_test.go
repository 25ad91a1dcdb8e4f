package fabric_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A stalled connection holds a renewal, which is stored while a second process waits for the PID.
func TestOnlyRenewalsThatContinueKeepThePIDOfASilentHolder(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name    string
		crashes bool
		want    error
	}{
		{name: "the holder crashes", crashes: true},
		{name: "the holder lives", want: fabric.ErrPIDInUse},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			holder, link := joinLink(t, s, "a")
			link.Cut()
			time.Sleep(2 * time.Second)
			second := joinAndLeave(t, fabric.Config{Cluster: "c", PID: "a", NATS: s.Link().Options()})

			time.Sleep(1500 * time.Millisecond)
			link.Heal()
			if tt.crashes {
				time.Sleep(10 * time.Millisecond)
				link.Sever()
				_ = holder.Leave(within(t, time.Millisecond)) // only ends the goroutines
			}
			if err := natstest.Await(t, "the second Join", second); !errors.Is(err, tt.want) {
				t.Errorf("the second Join returned %v, want %v", err, tt.want)
			}
		})
	}
}

func TestRestartSucceedsAlthoughARouteHeldTheLastRenewal(t *testing.T) {
	natstest.Medium(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		link := c.Link(0)
		holder := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "a", Lease: fabric.DefaultLease, NATS: link.Options()}))(t)
		c.MoveLeaders(1)
		c.Isolate(0)
		time.Sleep(1300 * time.Millisecond) // longer than the interval of the renewals
		link.Sever()
		_ = holder.Leave(within(t, time.Millisecond)) // only ends the goroutines

		waits := make(chan bool, 1)
		logger := natstest.OnLog(func(r slog.Record) {
			if strings.HasPrefix(r.Message, "another process has this PID") {
				waits <- true
			}
		})
		successor := joinAndLeave(t, fabric.Config{Cluster: "c", PID: "a", NATS: c.Link(1).Options(), Logger: logger})
		natstest.Await(t, "the successor's wait", waits)
		time.Sleep(100 * time.Millisecond)
		c.Heal()
		time.Sleep(30 * time.Second) // for the old lease
		natstest.Check(t, natstest.Await(t, "the successor", successor))
	})
}

// joinAndLeave runs a short-lived process in the background.
func joinAndLeave(t *testing.T, cfg fabric.Config) <-chan error {
	return natstest.Go(func() error {
		n, err := fabric.Join(t.Context(), cfg)
		if err != nil {
			return err
		}
		return n.Leave(t.Context())
	})
}
