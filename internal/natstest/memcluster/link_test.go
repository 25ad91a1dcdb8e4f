package memcluster

import (
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestLinksChooseServers(t *testing.T) {
	natstest.Medium(t)
	Bubble(t, func(t *testing.T, c *Cluster) {
		for _, tt := range []struct {
			name string
			link *Link
			want []int
		}{
			{"all connections go to one server", c.Link(1), []int{1, 1, 1}},
			{"each goes to the next server", c.RotatingLink(1), []int{1, 2, 0}},
			{"each goes to the server of its URL", c.DirectLink(), []int{2, 0, 2}},
		} {
			for i, named := range []int{2, 0, 2} {
				nc := natstest.Must(nats.Connect(URL(named), tt.link.Options()...))(t)
				defer nc.Close()
				if got, want := nc.ConnectedServerName(), fmt.Sprint("s", tt.want[i]); got != want {
					t.Errorf("%s: connection %d is on %s, want %s", tt.name, i, got, want)
				}
			}

			if got := tt.link.Servers(); !slices.Equal(got, tt.want) {
				t.Errorf("%s: Servers() = %v, want %v", tt.name, got, tt.want)
			}
		}
	})
}
