package view

import (
	"strings"
	"testing"
	"time"

	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/natsfabric/natsfabric/internal/ops/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

// topScreen returns what top shows of f in 80 columns, without styles.
func topScreen(t *testing.T, f *status.Fabric) string {
	t.Helper()
	f.Cluster, f.Env, f.Time = "shop", "production", time.Now()
	top := &Top{Width: 80, Height: 24, Current: statuswatch.Snapshot{Fabric: f}}
	return text.StripEscape(strings.Join(top.Lines(), "\n"))
}

func TestTopShowsCountsAndCommandsInFull(t *testing.T) {
	const command = "fabric-node consumer skip billing-of-orders 4711 -k shop -e production -s nats://nats-1.example.com:4222"
	got := topScreen(t, &status.Fabric{
		Groups:   []status.Group{{Name: "orders", Partitions: true, Total: 1024, Held: 1024, Members: []status.Holder{{PID: "a", Indices: "0-1023"}}}},
		Problems: []status.Problem{{Severity: status.Warning, Text: "a key is stuck", Fix: "fix the cause, or skip the message: " + command}},
	})
	// A shell joins the lines that end with a backslash.
	pasted := strings.Join(strings.Fields(strings.ReplaceAll(got, "\\\n", "")), " ")
	if !strings.Contains(got, " 1024/1024\n") || !strings.Contains(pasted, command) {
		t.Errorf("top shows\n%s\nwant 1024/1024 and the whole command", got)
	}
}

func TestTopOmitsFailedMembers(t *testing.T) {
	got := topScreen(t, &status.Fabric{
		Gone:      []status.Departure{{PID: "crashed", Failed: true, Time: time.Now()}},
		Elections: []status.Election{{Name: "billing", Lost: "crashed", Ended: time.Now()}},
		Groups: []status.Group{{Name: "sites", Total: 6, Held: 6, Members: []status.Holder{
			{PID: "a", Count: 4, Indices: "0-3"}, {PID: "crashed", Count: 2, Indices: "4-5"},
		}}},
	})

	if !strings.Contains(got, "×    4/6\n") {
		t.Errorf("top shows\n%s\nwant 4/6 after a gap in the bar", got)
	}
}

// A bare count would read as an index.
func TestTopShowsHoldingsAsStatusDoes(t *testing.T) {
	got := topScreen(t, &status.Fabric{
		Groups: []status.Group{{Name: "orders", Partitions: true, Total: 8}},
		Members: []status.Member{{PID: "a", Since: time.Now(), Holds: []status.Holding{
			{Group: "sites", Count: 1, Indices: "0"}, {Group: "orders", Count: 4, Indices: "0-3"},
		}}},
	})
	if want := "sites 0, orders 4/8"; !strings.Contains(got, want) {
		t.Errorf("top shows\n%s\nwant %q", got, want)
	}
}

// An election that was left in good order, as after a one-off command, is not a problem.
func TestTopIgnoresIdleElections(t *testing.T) {
	got := topScreen(t, &status.Fabric{Elections: []status.Election{{Name: "migrate", Term: 1, Ended: time.Now()}}})
	if !strings.Contains(got, "all is well") || strings.Contains(got, "×") {
		t.Errorf("top shows\n%s\nwant \"all is well\", and no mark for a missing leader", got)
	}
}

func TestNeighboursHaveDifferentColors(t *testing.T) {
	if preferredColor("web-1") != preferredColor("web-13") {
		t.Fatal("the names of this test do not collide")
	}
	p := paletteOf(&status.Fabric{Members: []status.Member{{PID: "web-1", Incarnation: 9}, {PID: "web-13", Incarnation: 2}}})
	if p["web-13"] != preferredColor("web-13") || p["web-1"] == p["web-13"] {
		t.Errorf("the palette is %v, want the older member with its preferred colour and the other with another", p)
	}
}
