package status_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The shipped configuration of Prometheus scrapes only fabric-node web, which is a passive node.
func TestDashboardNeedsOnlyAPassiveNode(t *testing.T) {
	var dashboard struct {
		Panels []struct {
			Type, Title string
			Targets     json.RawMessage
		}
	}
	file := natstest.Must(os.ReadFile(filepath.Join("..", "deploy", "monitoring", "dashboard.json")))(t)
	natstest.Check(t, json.Unmarshal(file, &dashboard))

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		doJob(t, worker(t, s), "nightly", 0)
		report(t, s.Connect(), consumerecord.Report{PID: "web-1", Group: "crawl", Stream: "ORDERS"})
		natstest.Request(t, s.Connect(), "$KV.fab_shop_production.c.e.foreign", []byte("a problem"))
		scrape := exposition(t, join(t, s.Link(), "", passive))

		served := func(name string) bool { return strings.Contains(scrape, "\n"+name+"{") }
		for _, panel := range dashboard.Panels {
			if panel.Type != "row" && !slices.ContainsFunc(metric.FindAllString(string(panel.Targets), -1), served) {
				t.Errorf("the panel %q has no data", panel.Title)
			}
		}
	})
}
