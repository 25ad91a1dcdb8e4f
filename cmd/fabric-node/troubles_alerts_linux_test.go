package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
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

// nameAlerts groups the alerts of a query by their problem code or, if they have none, by their name without its prefix.
func nameAlerts(query string) string {
	return `group by (name) (label_replace(label_replace(` + query + `, "name", "$1", "alertname", "Natsfabric(.+)"), "name", "$1", "code", "(.+)"))`
}

// evaluateAlerts gives promtool one scrape for each minute. Its output has "SUCCESS" if the query returns just the
// named alerts at the time of the last scrape.
func (n *troubleFabric) evaluateAlerts(scrapes []map[string]float64, query, names string) string {
	var test strings.Builder
	fmt.Fprintf(&test, "rule_files: [%q]\n", must(filepath.Abs(filepath.Join("..", "..", "deploy", "monitoring", "alerts.yml"))))
	test.WriteString("tests:\n- interval: 1m\n  input_series:\n")
	written := map[string]bool{}
	for _, scrape := range scrapes {
		for series := range scrape {
			if !written[series] {
				written[series] = true
				fmt.Fprintf(&test, "  - {series: '%s', values: '%s'}\n", series, seriesValues(scrapes, series))
			}
		}
	}
	fmt.Fprintf(&test, "  promql_expr_test:\n  - expr: %s\n    eval_time: %dm\n    exp_samples:\n", nameAlerts(query), len(scrapes)-1)
	for name := range strings.FieldsSeq(names) {
		fmt.Fprintf(&test, "    - {labels: '{name=\"%s\"}', value: 1}\n", name)
	}
	out, _ := exec.Command("promtool", "test", "rules", tempFile(n.t, "test.yml", test.String())).CombinedOutput()
	return string(out)
}

// seriesValues returns the values of a series in promtool's notation.
func seriesValues(scrapes []map[string]float64, series string) string {
	return strings.Join(namesOf(scrapes, func(scrape map[string]float64) string {
		if value, ok := scrape[series]; ok {
			return fmt.Sprintf("%f", value)
		}
		return "stale"
	}), " ")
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
