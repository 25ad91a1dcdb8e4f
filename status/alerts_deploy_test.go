package status_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	// deployStep is the resolution of the series, and the interval at which the rules are evaluated.
	deployStep = 15 * time.Second
	deployEnd  = 50 * time.Minute
)

// A scrapeTarget is a process that Prometheus scrapes from start until before end. It leads from the
// end of the previous one.
type scrapeTarget struct{ start, leads, end time.Duration }

// deployPlans returns the targets of each way to deploy.
func deployPlans() map[string][]scrapeTarget {
	var single, rolling []scrapeTarget
	for at := time.Duration(0); at <= deployEnd; at += 10 * time.Minute {
		single = append(single, scrapeTarget{at, at, at + 10*time.Minute})
	}

	// Each leader hands over to the replica that is replaced next, which is the worst case.
	const replicas, first = 8, 5 * time.Minute
	for i := range time.Duration(replicas) {
		end := first + i*time.Minute
		rolling = append(rolling, scrapeTarget{0, end - time.Minute, end})
	}
	rolling[0].leads = 0
	rolling = append(rolling, scrapeTarget{first, rolling[replicas-1].end, 2 * deployEnd})

	return map[string][]scrapeTarget{"one replica is replaced every ten minutes": single, "a rolling deploy": rolling}
}

// scrapedSeries returns a series of a target for promtool. value returns "stale" for a scrape without
// the series. Prometheus marks the series of a removed target as stale only 2.1 intervals after its last
// scrape, and until then rules see the last value. promtool does not imitate that by itself.
func (s scrapeTarget) scrapedSeries(selector, labels string, interval time.Duration, value func(at time.Duration) string) fields {
	var values []string
	for at := time.Duration(0); at <= deployEnd; at += deployStep {
		sinceLastScrape := at - (s.end - interval)
		switch {
		case at >= s.start && at < s.end && at%interval == 0:
			values = append(values, value(at))
		case sinceLastScrape == (interval*21/10).Truncate(deployStep)+deployStep:
			values = append(values, "stale")
		default:
			values = append(values, "_")
		}
	}
	return fields{"series": "natsfabric_" + strings.Replace(selector, "{", "{"+labels+",", 1), "values": strings.Join(values, " ")}
}

// A symptom is a series that has another value than usual, and the alert that it raises if it lasts.
type symptom struct{ selector, usual, unusual, alert string }

var symptoms = []symptom{
	{`connected{}`, "1", "0", "Outage"},
	{`status_readable{}`, "1", "0", "NobodyReports"},
	{`problems_by_code{code="nats_no_quorum"}`, "stale", "1", "Outage"},
	{`problems_by_object{code="no_leader",severity="critical",object="x"}`, "stale", "1", "CriticalProblem"},
	{`problems_by_object{code="group_unassigned",severity="warning",object="x"}`, "stale", "1", "Warning"},
	{`member_changes_total{kind="failed"}`, "0", "1", ""},
	{`messages_lost_total{reason="undeliverable"}`, "0", "3", ""},
	{`mail_waiting_messages{}`, "0", "5", ""},
}

// deploySeries returns the series of a fabric whose targets show the symptom in their last scrape, as a
// process that is stopping may, or else in all scrapes.
func deploySeries(fabric string, targets []scrapeTarget, interval time.Duration, shown symptom, lasts bool) (series []fields) {
	for i, target := range targets {
		labels := fmt.Sprintf(`fabric=%q,instance="pod-%d"`, fabric, i)
		series = append(series, target.scrapedSeries(`leader{election="x"}`, labels, interval, func(at time.Duration) string {
			if at >= target.leads {
				return "1"
			}
			return "0"
		}))

		for _, s := range symptoms[:2] { // every process has these
			if s != shown {
				series = append(series, target.scrapedSeries(s.selector, labels, interval, func(time.Duration) string { return s.usual }))
			}
		}
		series = append(series, target.scrapedSeries(shown.selector, labels, interval, func(at time.Duration) string {
			if lasts || at == target.end-interval {
				return shown.unusual
			}
			return shown.usual
		}))
	}
	return series
}

// No rule fires for what a target shows just before it is removed, and a lasting problem keeps its alert
// while the targets that report it come and go. Each symptom has a fabric of its own.
func TestAlertRulesDuringDeploys(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	var tests []fields
	for plan, targets := range deployPlans() {
		for _, interval := range []time.Duration{15 * time.Second, time.Minute} {
			var series, lasting []fields
			for _, s := range symptoms {
				name := strings.ReplaceAll(s.selector, `"`, "")
				series = append(series, deploySeries("brief "+name, targets, interval, s, false)...)
				if s.alert != "" {
					series = append(series, deploySeries("lasting "+name, targets, interval, s, true)...)
					lasting = append(lasting, fields{"labels": fmt.Sprintf(`{alertname="Natsfabric%s",fabric="lasting %s"}`, s.alert, name), "value": 1})
				}
			}

			tests = append(tests, fields{
				"name": fmt.Sprintf("%s, scraped every %v", plan, interval), "interval": "15s", "input_series": series,
				"promql_expr_test": []fields{
					{"eval_time": "50m", "expr": `group by (alertname, fabric) (max_over_time(ALERTS{alertstate="firing",fabric=~"brief.+"}[1h]))`},
					{"eval_time": "50m", "exp_samples": lasting, // 160 evaluations are the last 40 minutes
						"expr": `group by (alertname, fabric) (count_over_time(ALERTS{alertstate="firing",fabric=~"lasting.+"}[40m]) >= 160)`},
				},
			})
		}
	}
	runRuleTests(t, deployStep, tests)
}
