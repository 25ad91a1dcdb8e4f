package main

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var sample = regexp.MustCompile(`(?m)^(natsfabric_\w+\{.*)\} (\S+)$`)

// scrape returns the metrics of all living processes, by series.
func (n *troubleFabric) scrape() map[string]float64 {
	values := map[string]float64{}
	for name, p := range n.procs {
		if p.http == "" {
			continue
		}
		_, text := get(n.t, p.http+"/metrics")
		for _, m := range sample.FindAllStringSubmatch(text, -1) {
			var value float64
			fmt.Sscan(m[2], &value)
			values[fmt.Sprintf("%s,instance=%q}", m[1], name)] = value
		}
	}
	return values
}

// hasPromtool reports whether promtool is installed. If not, it records a skipped subtest.
func (n *troubleFabric) hasPromtool() bool {
	_, err := exec.LookPath("promtool")
	if err != nil {
		n.t.Run("alerts", func(t *testing.T) { t.Skip("needs promtool on the PATH: run .ci/promtool") })
	}
	return err == nil
}

// evaluateAlerts takes one scrape for each minute, and checks the query at the time of the last.
func (n *troubleFabric) evaluateAlerts(scrapes []map[string]float64, query, names string) string {
	return evaluateAlerts(n.t, time.Minute, scrapes, alertCheck{time.Duration(len(scrapes)-1) * time.Minute, query, names})
}

// alerts waits until promtool says that just these alerts fire if the metrics of all living processes stay as they are for
// ten minutes. With "*", it does not matter which do.
func (n *troubleFabric) alerts(names string) {
	n.t.Helper()
	if names == "*" || !n.hasPromtool() {
		return
	}
	n.until("promtool", "SUCCESS", func() string {
		return n.evaluateAlerts(slices.Repeat([]map[string]float64{n.scrape()}, 11), `ALERTS{alertstate="firing"}`, names)
	})
}

// neverFires checks that the alert for a problem does not fire at any time during a sequence of scrapes.
func (n *troubleFabric) neverFires(code string, scrapes []map[string]float64) {
	n.t.Helper()
	if !n.hasPromtool() {
		return
	}
	if out := n.evaluateAlerts(scrapes, `max_over_time(ALERTS{code="`+code+`"}[1d])`, ""); !strings.Contains(out, "SUCCESS") {
		n.t.Errorf("%s has fired:\n%s", code, out)
	}
}
