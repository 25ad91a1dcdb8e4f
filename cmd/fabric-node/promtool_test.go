//go:build unix

package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
)

// nameAlerts groups the alerts of a query by their problem code or, if they have none, by their name without its prefix.
func nameAlerts(query string) string {
	return `group by (name) (label_replace(label_replace(` + query + `, "name", "$1", "alertname", "Natsfabric(.+)"), "name", "$1", "code", "(.+)"))`
}

// An alertCheck says that a query returns just the named alerts, at a time after the first scrape.
type alertCheck struct {
	at           time.Duration
	query, names string
}

// evaluateAlerts gives promtool the shipped rules, and one scrape for each interval. Its output has
// "SUCCESS" if all checks hold.
func evaluateAlerts(t *testing.T, interval time.Duration, scrapes []map[string]float64, checks ...alertCheck) string {
	var test strings.Builder
	fmt.Fprintf(&test, "rule_files: [%q]\n", must(filepath.Abs(filepath.Join("..", "..", "deploy", "monitoring", "alerts.yml"))))
	fmt.Fprintf(&test, "evaluation_interval: %v\ntests:\n- interval: %[1]v\n  input_series:\n", interval)
	written := map[string]bool{}
	for _, scrape := range scrapes {
		for series := range scrape {
			if !written[series] {
				written[series] = true
				fmt.Fprintf(&test, "  - {series: '%s', values: '%s'}\n", series, seriesValues(scrapes, series))
			}
		}
	}

	test.WriteString("  promql_expr_test:\n")
	for _, c := range checks {
		fmt.Fprintf(&test, "  - expr: %s\n    eval_time: %v\n    exp_samples:\n", nameAlerts(c.query), c.at)
		for name := range strings.FieldsSeq(c.names) {
			fmt.Fprintf(&test, "    - {labels: '{name=\"%s\"}', value: 1}\n", name)
		}
	}
	out, _ := exec.Command("promtool", "test", "rules", tempFile(t, "test.yml", test.String())).CombinedOutput()
	return string(out)
}

// seriesValues returns the values of a series in promtool's notation.
func seriesValues(scrapes []map[string]float64, series string) string {
	return strings.Join(cli.NamesOf(scrapes, func(scrape map[string]float64) string {
		if value, ok := scrape[series]; ok {
			return fmt.Sprintf("%f", value)
		}
		return "stale"
	}), " ")
}
