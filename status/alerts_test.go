package status_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/ops/gauge"
	"github.com/natsfabric/natsfabric/status"
)

const troubleshootingURL = "https://github.com/natsfabric/natsfabric/blob/main/docs/troubleshooting.md"

var codeDeclaration = regexp.MustCompile(`\bCode\w+\s+(?:Code\s+)?= (?:Code\()?"([^"]+)"`)

// problemCodes returns all codes that the package declares.
func problemCodes(t *testing.T) (codes []status.Code) {
	t.Helper()
	for _, path := range natstest.Must(filepath.Glob("*.go"))(t) {
		for _, m := range codeDeclaration.FindAllSubmatch(natstest.Must(os.ReadFile(path))(t), -1) {
			codes = append(codes, status.Code(m[1]))
		}
	}
	if len(codes) < 40 {
		t.Fatalf("found only the codes %q", codes)
	}
	return codes
}

// An alert links to the heading that is its code.
func TestEveryCodeHasATroubleshootingEntry(t *testing.T) {
	page := natstest.Must(os.ReadFile(filepath.Join("..", "docs", "troubleshooting.md")))(t)
	for _, code := range problemCodes(t) {
		if !regexp.MustCompile(`(?m)^### ` + string(code) + `\n\n[^#\n]`).Match(page) {
			t.Errorf("docs/troubleshooting.md has no entry for %[1]s: add the heading \"### %[1]s\" under \"Problem codes\", with its meaning and its fix", code)
		}
	}
}

// fields is an object in a test file of promtool, which reads JSON as YAML.
type fields = map[string]any

// ruleTest returns a test for promtool. Each input is a series without its prefix, a space, and its value for each minute.
// want has the labels of all alerts that fire after 40 minutes.
func ruleTest(name string, inputs []string, want ...string) fields {
	var series, alerts []fields
	for _, input := range inputs {
		selector, values, _ := strings.Cut(input, "} ")
		selector = strings.Replace(selector, "{", `{fabric="shop/production",`, 1)
		series = append(series, fields{"series": "natsfabric_" + selector + "}", "values": values})
	}
	for _, labels := range want {
		alerts = append(alerts, fields{"labels": labels, "value": 1})
	}
	query := fields{"expr": `count by (alertname, code, object) (ALERTS{alertstate="firing"})`, "eval_time": "40m", "exp_samples": alerts}
	return fields{"name": name, "interval": "1m", "input_series": series, "promql_expr_test": []fields{query}}
}

// runRuleTests runs tests against deploy/monitoring/alerts.yml.
func runRuleTests(t *testing.T, evaluationInterval time.Duration, tests []fields) {
	t.Helper()
	promtool := natstest.Program(t, "promtool", "run .ci/promtool")
	rules := natstest.Must(filepath.Abs(filepath.Join("..", "deploy", "monitoring", "alerts.yml")))(t)
	natstest.Must(os.ReadFile(rules))(t) // so that the go command does not cache the result across changes
	path := filepath.Join(t.TempDir(), "test.yml")
	file := fields{"rule_files": []string{rules}, "evaluation_interval": evaluationInterval.String(), "tests": tests}
	natstest.Check(t, os.WriteFile(path, natstest.Must(json.Marshal(file))(t), 0o600))
	for _, args := range [][]string{{"check", "rules", rules}, {"test", "rules", path}} {
		if out, err := exec.Command(promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", args[0], err, out)
		}
	}
}

// Each problem becomes exactly one alert, which names its object and links to its entry. The fabrics are named after
// their problems, so that one evaluation covers them all.
func TestEveryCodeHasAnAlert(t *testing.T) {
	var series []fields
	want := map[string][]fields{}
	add := func(p status.Problem, alert, summary, command string) {
		cluster := fmt.Sprintf("%s-%s", p.Code, p.Severity)
		fabric := gauge.Label(cluster, "production")
		for _, s := range append(gauge.SamplesOf(&status.Fabric{Problems: []status.Problem{p}}), gauge.Sample{Family: gauge.Connected, Value: 1}) {
			labels := []string{fmt.Sprintf("fabric=%q", fabric)}
			for i, name := range s.Labels {
				labels = append(labels, fmt.Sprintf("%s=%q", name, s.LabelValues[i]))
			}
			series = append(series, fields{"series": s.PrometheusName() + "{" + strings.Join(labels, ",") + "}", "values": fmt.Sprintf("%vx10", s.Value)})
		}
		labels := fields{"fabric": fabric, "code": p.Code, "severity": p.Severity}
		if p.Election != "" {
			labels["object"] = p.Election
		}
		want[alert] = append(want[alert], fields{"exp_labels": labels, "exp_annotations": fields{
			"summary": fmt.Sprintf(summary, fabric), "runbook_url": troubleshootingURL + "#" + string(p.Code),
			"next": "fabric-node " + command + " -k " + cluster + " -e production",
		}})
	}
	outages := map[status.Code]string{
		status.CodeNATSUnreachable: "NATS is unreachable",
		status.CodeNATSNoQuorum:    "NATS has no quorum",
		status.CodeNATSStorageFull: "JetStream has reached a storage limit",
		status.CodeNATSWritesHang:  "NATS does not accept writes, as with a full disk",
		status.CodeNATSWriteDenied: "NATS denies the members' writes",
	}
	for _, code := range problemCodes(t) {
		if text, ok := outages[code]; ok {
			add(status.Problem{Code: code, Severity: status.Critical}, "NatsfabricOutage", text+", so no member of %s can renew its lease", "doctor")
			continue
		}
		summary := "billing in %s has the problem " + string(code)
		add(status.Problem{Code: code, Severity: status.Critical, Election: "billing"}, "NatsfabricCriticalProblem", summary, "status")
		add(status.Problem{Code: code, Severity: status.Warning, Election: "billing"}, "NatsfabricWarning", summary, "status")
	}
	var checks []fields
	for alert, alerts := range want {
		checks = append(checks, fields{"eval_time": "10m", "alertname": alert, "exp_alerts": alerts})
	}
	runRuleTests(t, time.Minute, []fields{{"interval": "1m", "input_series": series, "alert_rule_test": checks}})
}

func TestAlertRules(t *testing.T) {
	t.Parallel()
	const (
		connected  = `connected{instance="web"} 1x40`
		readable   = `status_readable{instance="web"} 1x40`
		unreadable = `status_readable{instance="web"} 0x40`
		noLeader   = `problems_by_object{code="no_leader",severity="critical",object="billing"} `
		failures   = `member_changes_total{kind="failed"} 0x30 1+1x9`
		denied     = `renewal_failing{instance="a",code="nats_write_denied"} 1x40`
	)
	alert := func(name string) string { return `{alertname="Natsfabric` + name + `"}` }
	outage := func(code string) string { return `{alertname="NatsfabricOutage",code="` + code + `"}` }
	runRuleTests(t, time.Minute, []fields{
		ruleTest("healthy", []string{connected, readable, `problems{severity="critical"} 0x40`}),
		ruleTest("a problem that has just begun", []string{connected, readable, noLeader + "_x39 1 1"}),
		ruleTest("a problem that has ended", []string{connected, readable, noLeader + "1x38 stale"}),
		ruleTest("the consequences of a storage limit", []string{
			connected, readable, `problems_by_code{code="nats_storage_full"} 1x40`, noLeader + "1x40", failures,
			`problems_by_object{code="job_no_host",severity="warning",object="nightly"} 1x40`,
			`messages_lost_total{instance="a",reason="undeliverable"} 0+1x40`, `mail_waiting_messages{} 0+1x40`,
		}, outage("nats_storage_full")),
		ruleTest("no quorum, and a member that knows only a server that is down", []string{
			connected, unreadable, `problems_by_code{code="nats_no_quorum"} 1x40`,
			`connected{instance="a"} 0x40`, `renewal_failing{instance="a",code="nats_unreachable"} 1x40`,
			`renewal_failing{instance="b",code="nats_writes_hang"} 1x40`,
		}, outage("nats_no_quorum")),
		ruleTest("a storage limit that costs the quorum", []string{
			connected, unreadable, `problems_by_code{instance="a",code="nats_no_quorum"} 1x40`, `problems_by_code{instance="b",code="nats_storage_full"} 1x40`,
		}, outage("nats_storage_full")),
		ruleTest("only the processes know the reason", []string{
			connected, unreadable, `renewal_failing{instance="a",code="nats_no_quorum"} 1x40`, `lease_remaining_seconds{instance="a"} 0x40`,
		}, outage("nats_no_quorum")),
		ruleTest("one member's renewals fail in a readable fabric", []string{connected, readable, denied}),
		ruleTest("one member's renewals fail while another has a lease", []string{
			connected, denied, `lease_remaining_seconds{instance="b"} 10x40`,
		}, alert("NobodyReports")),
		ruleTest("nobody is connected", []string{`connected{instance="web"} 0x40`, `connected{instance="a"} 0x40`, unreadable}, outage("nats_unreachable")),
		ruleTest("one process is not connected", []string{connected, readable, `connected{instance="a"} 0x40`}, alert("NotConnected")),
		ruleTest("the only reporter has died", []string{`connected{} 1x20 stale`, `status_readable{} 1x20 stale`}, alert("NobodyReports")),
		ruleTest("the only reporter restarts", []string{`connected{} 1x37 stale`, `status_readable{} 1x37 stale`}),
		ruleTest("the reporter cannot read the fabric", []string{connected, unreadable}, alert("NobodyReports")),
		ruleTest("nothing has ever reported", nil, alert("NobodyReports")),
		ruleTest("two leaders", []string{connected, readable, `leader{instance="a",election="x"} 1x40`, `leader{instance="b",election="x"} 1x40`}, alert("TwoLeaders")),
		ruleTest("members keep failing", []string{connected, readable, failures}, alert("MembersFail")),
		ruleTest("members failed in an outage that is over", []string{connected, readable, failures, `problems_by_code{code="nats_no_quorum"} _x28 1x2 stale`}),
		ruleTest("messages are lost", []string{connected, readable, `messages_lost_total{instance="a",reason="rejected"} 0+1x40`}, alert("MessagesLost")),
		ruleTest("mail grows", []string{connected, readable, `mail_waiting_messages{} 0+1x40`}, alert("MailGrows")),
	})
}
