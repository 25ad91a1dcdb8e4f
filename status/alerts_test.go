package status_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// These alerts need more time than a test with real processes has. Each series has a value for every minute.
func TestSlowAlerts(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("evaluates the alerts with promtool: install prometheus")
	}
	rules := natstest.Must(filepath.Abs(filepath.Join("..", "deploy", "monitoring", "alerts.yml")))(t)
	file := fmt.Sprintf("rule_files: [%q]\ntests:\n", rules)
	for _, tt := range []struct{ metric, values, alert string }{
		{`job_overdue{job_name="x"}`, "0x5 1x5", "JobOverdue"},
		{`job_overdue{job_name="x"}`, "1x5 0x5", ""},
		{`stream_oldest_seconds{group="x"}`, "0+60x10", "StreamLags"},
		{`stream_oldest_seconds{group="x"}`, "0+20x10", ""},
		{`stream_skipped_messages{group="x"}`, "3x5 4x5", "MessagesSkipped"},
		{`stream_skipped_messages{group="x"}`, "3x10", ""},
		{`connected{}`, "1x10", "NobodyReports"},
	} {
		file += fmt.Sprintf(`- interval: 1m
  input_series: [{series: 'natsfabric_%s', values: '%s'}]
  promql_expr_test:
  - expr: group by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
`, tt.metric, tt.values)
		if tt.alert != "" {
			file += fmt.Sprintf("    exp_samples: [{labels: '{alertname=\"Natsfabric%s\"}', value: 1}]\n", tt.alert)
		}
	}
	path := filepath.Join(t.TempDir(), "test.yml")
	natstest.Check(t, os.WriteFile(path, []byte(file), 0o600))
	if out, err := exec.Command(promtool, "test", "rules", path).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
