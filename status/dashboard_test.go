package status_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A grafanaPanel is a panel of deploy/monitoring/dashboard.json.
type grafanaPanel struct {
	Type, Title string
	Targets     json.RawMessage
	GridPos     struct{ Y int }
	FieldConfig struct {
		Defaults struct {
			Mappings []struct {
				Options map[string]struct{ Color string }
			}
		}
	}
}

func grafanaPanels(t *testing.T) []grafanaPanel {
	var dashboard struct{ Panels []grafanaPanel }
	file := natstest.Must(os.ReadFile(filepath.Join("..", "deploy", "monitoring", "dashboard.json")))(t)
	natstest.Check(t, json.Unmarshal(file, &dashboard))
	return dashboard.Panels
}

// colorFor returns the color to which the panel maps the value of its first metric in scrape.
func (p grafanaPanel) colorFor(scrape string) string {
	sample := metric.FindString(string(p.Targets)) + `{fabric="shop/production"} `
	for _, mapping := range p.FieldConfig.Defaults.Mappings {
		for value, option := range mapping.Options {
			if strings.Contains(scrape, sample+value+"\n") {
				return option.Color
			}
		}
	}
	return ""
}

func TestDashboardShowsAnOutageAtItsTop(t *testing.T) {
	top := slices.DeleteFunc(grafanaPanels(t), func(p grafanaPanel) bool { return p.GridPos.Y > 0 })
	if len(top) == 0 {
		t.Fatal("the dashboard has no panel at its top")
	}

	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s.Link(), "a")
		link := s.Link()
		observer := join(t, link, "", passive)
		scrapes := map[string]string{"green": exposition(t, observer)}
		link.Sever()
		time.Sleep(10 * time.Second)
		scrapes["red"] = exposition(t, observer)

		for want, scrape := range scrapes {
			for _, panel := range top {
				if got := panel.colorFor(scrape); got != want {
					t.Errorf("the panel %q has the color %q, want %q", panel.Title, got, want)
				}
			}
		}
	})
}

// The shipped configuration of Prometheus scrapes only fabric-node web, which is a passive node.
func TestDashboardNeedsOnlyAPassiveNode(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		doJob(t, worker(t, s), "nightly", 0)
		report(t, s.Connect(), consumerecord.Report{PID: "web-1", Group: "crawl", Stream: "ORDERS"})
		natstest.Request(t, s.Connect(), "$KV.fab_shop_production.c.e.foreign", []byte("a problem"))
		scrape := exposition(t, join(t, s.Link(), "", passive))

		served := func(name string) bool { return strings.Contains(scrape, "\n"+name+"{") }
		for _, panel := range grafanaPanels(t) {
			if panel.Type != "row" && !slices.ContainsFunc(metric.FindAllString(string(panel.Targets), -1), served) {
				t.Errorf("the panel %q has no data", panel.Title)
			}
		}
	})
}
