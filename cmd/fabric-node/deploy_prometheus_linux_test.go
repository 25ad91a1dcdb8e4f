package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// untilWithin is until for something that takes longer than usual. It asks once a second.
func untilWithin(t *testing.T, limit time.Duration, pattern string, says func() string) {
	t.Helper()
	re := regexp.MustCompile(pattern)
	for began := time.Now(); ; time.Sleep(time.Second) {
		text := says()
		if re.MatchString(text) {
			return
		}
		if time.Since(began) > limit {
			t.Fatalf("after %v, %q does not match:\n%s", limit, pattern, text)
		}
	}
}

// A prometheusServer is a real Prometheus with the shipped configuration and rules.
type prometheusServer struct {
	t   *testing.T
	url string
}

// alertDelays shortens the delays of the rules to seconds. They stay longer than the servers take to show the cause of an outage.
var alertDelays = strings.NewReplacer("for: 1m", "for: 15s", "for: 2m", "for: 20s", "for: 5m", "for: 25s")

// startPrometheus scrapes the processes at urls every four seconds.
func startPrometheus(t *testing.T, program string, urls ...string) prometheusServer {
	targets := must(json.Marshal(cli.NamesOf(urls, func(url string) string { return strings.TrimPrefix(url, "http://") })))
	config := regexp.MustCompile(`targets: .*`).ReplaceAllString(readDeployFile(t, "monitoring/prometheus.yml"), "targets: "+string(targets))
	// A scrape can take 3 s in an outage, and may not take longer than its interval.
	config = strings.NewReplacer("scrape_interval: 15s", "scrape_interval: 4s", "evaluation_interval: 15s", "evaluation_interval: 1s").Replace(config)
	return runPrometheus(t, program, config, alertDelays.Replace(readDeployFile(t, "monitoring/alerts.yml")))
}

func runPrometheus(t *testing.T, program, config, rules string) prometheusServer {
	dir, address := t.TempDir(), freeAddress()
	natstest.Check(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(config), 0o600))
	natstest.Check(t, os.WriteFile(filepath.Join(dir, "alerts.yml"), []byte(rules), 0o600))
	startProgram(t, program, "--config.file", filepath.Join(dir, "prometheus.yml"), "--storage.tsdb.path", filepath.Join(dir, "data"),
		"--web.listen-address", address).prints("Server is ready")
	return prometheusServer{t, "http://" + address}
}

// query returns the sorted values of the label name in the result of a query, separated by spaces.
func (p prometheusServer) query(query string) string {
	p.t.Helper()
	var reply struct {
		Data struct {
			Result []struct{ Metric struct{ Name string } }
		}
	}
	natstest.Check(p.t, json.Unmarshal([]byte(checkResponse(p.t, p.url+"/api/v1/query?query="+url.QueryEscape(query), 200)), &reply))
	var names []string
	for _, r := range reply.Data.Result {
		names = append(names, r.Metric.Name)
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

// awaitHealthy waits until the fabric is reported, and no alert fires or is pending.
func (p prometheusServer) awaitHealthy() {
	p.t.Helper()
	untilWithin(p.t, 2*time.Minute, "^readable$", func() string {
		return p.query(nameAlerts("ALERTS") + ` or label_replace(min(natsfabric_status_readable) == 1, "name", "readable", "", "")`)
	})
}

// checkOutage causes an outage, and checks that only the alert for code fires, and that it ends with the outage.
func (p prometheusServer) checkOutage(code string, begin func() (end func())) {
	p.t.Helper()
	began := time.Now()
	end := begin()
	firing := func() string { return p.query(nameAlerts(`ALERTS{alertstate="firing"}`)) }
	untilWithin(p.t, 2*time.Minute, code, firing)
	p.t.Logf("%s fires after %v", code, time.Since(began).Round(time.Second))
	for range 35 { // until the leases have expired, and the alerts about that would fire
		if got := firing(); got != code {
			p.t.Errorf("%v after the outage began, these alerts fire: %q, want %s", time.Since(began).Round(time.Second), got, code)
		}
		time.Sleep(time.Second)
	}
	repaired := time.Now()
	end()
	p.awaitHealthy()
	p.t.Logf("all alerts have ended %v after the repair", time.Since(repaired).Round(time.Second))
	if got := p.query(nameAlerts(fmt.Sprintf(`max_over_time(ALERTS{alertstate="firing"}[%.0fs])`, time.Since(began).Seconds()))); got != code {
		p.t.Errorf("these alerts have fired: %q, want only %s", got, code)
	}
}

// fillStorage stores messages in the stream "other" until JetStream refuses even small ones. undo deletes the stream.
func fillStorage(t *testing.T, js jetstream.JetStream, replicas int) (undo func()) {
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "other", Subjects: []string{"other.>"}, Replicas: replicas})
	for _, size := range []int{500_000, 5000, 50} {
		for err := error(nil); err == nil; {
			_, err = js.Publish(t.Context(), "other.x", make([]byte, size))
		}
	}
	return func() { natstest.DeleteStream(t, js, "other") }
}

// A real Prometheus scrapes the shipped processes on three servers, through the two most common outages.
func TestPrometheusNamesOutages(t *testing.T) {
	natstest.Slow(t)
	program := natstest.Program(t, "prometheus", "run .ci/promtool")
	for code, tt := range map[string]struct {
		status, doctor string // what they and the dashboard say
		begin          func(t *testing.T, c *natstest.Cluster) (end func())
	}{
		"nats_storage_full": {"JetStream has reached a storage limit", "raise max_file", func(t *testing.T, c *natstest.Cluster) func() {
			return fillStorage(t, natstest.JetStream(t, c.Connect()), 3)
		}},
		"nats_no_quorum": {"NATS has no quorum", "a majority", func(_ *testing.T, c *natstest.Cluster) func() {
			c.Kill(1)
			c.Kill(2)
			return func() { c.Start(1); c.Start(2) }
		}},
	} {
		t.Run(code, func(t *testing.T) {
			t.Parallel()
			c := natstest.StartSetup(t, 3, natstest.Setup{MaxStore: "100MB"})
			start := func(file, name string, env map[string]string) *proc {
				d := deployment{id: name, instance: name, program: []string{"sleep", "1000"}, env: map[string]string{"FABRIC_SERVER": c.URL(), "FABRIC_CLUSTER": "shop"}}
				maps.Copy(d.env, env)
				return d.command(t, file).start()
			}
			pod := start(workerManifest, "crawl-a", nil).httpURL()
			awaitStatusCode(t, pod+"/readyz", 200)
			start(leadUnit, "billing", map[string]string{"FABRIC_TTL": "15s"})
			start(cronUnit, "nightly", map[string]string{"SCHEDULE": "@yearly"})
			web := start(webManifest, "fabric-web", nil).httpURL()
			awaitStatusCode(t, web+"/readyz", 200)
			until(t, `(?s)election_led\{election="billing".*job_hosts`, func() string { _, text := get(t, web+"/metrics"); return text })

			p := startPrometheus(t, program, web) // as in the shipped configuration, which lists only web
			p.awaitHealthy()
			p.checkOutage(code, func() func() {
				end := tt.begin(t, c)
				return func() { // the other tools agree with the alert
					untilPrinted(t, tt.status, "status", "-k", "shop", "-s", c.URL())
					untilPrinted(t, tt.doctor, "doctor", "-k", "shop", "-s", c.URL())
					checkResponse(t, web+"/status.json", 503, tt.status)
					end()
				}
			})
		})
	}
}

// A job that fails every minute raises one alert, which lasts through the next run and ends with a success.
func TestPrometheusReportsAFailingJob(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	program := natstest.Program(t, "prometheus", "run .ci/promtool")
	env := map[string]string{"FABRIC_SERVER": natstest.Start(t).URL(), "FABRIC_CLUSTER": "shop", "SCHEDULE": "* * * * *"}

	// The job is idle for less time than the shortened rule waits, as with the shipped rule.
	broken := tempFile(t, "broken", "")
	script := "[ -e " + broken + " ] || exit 0; sleep 40; exit 1"
	deployment{id: "sync", instance: "sync", program: []string{"sh", "-c", script}, env: env}.command(t, cronUnit).start()
	web := deployment{id: "fabric-web", env: env}.command(t, webManifest).start().httpURL()
	p := startPrometheus(t, program, web)

	firing := func() string { return p.query(nameAlerts(`ALERTS{alertstate="firing"}`)) }
	untilWithin(t, 3*time.Minute, "^job_failed$", firing)
	for range 15 { // the next run is in progress
		time.Sleep(time.Second)
		if got := firing(); got != "job_failed" {
			t.Fatalf("these alerts fire: %q, want job_failed", got)
		}
	}

	natstest.Check(t, os.Remove(broken))
	p.awaitHealthy()
}

// Services get new addresses while Prometheus scrapes at its default interval of a minute. In this test
// a minute takes three seconds, in the rules too. Whether an old and a new leader are seen together
// depends on when each is scraped, so there are several services.
func TestPrometheusIgnoresADeploy(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	program := natstest.Program(t, "prometheus", "run .ci/promtool")
	const minute = 3 * time.Second
	rules := regexp.MustCompile(`\b\d+m\b`).ReplaceAllStringFunc(readDeployFile(t, "monitoring/alerts.yml"), func(d string) string {
		return fmt.Sprintf("%.0fs", must(time.ParseDuration(d)).Minutes()*minute.Seconds())
	})
	targetsFile := tempFile(t, "targets.json", "[]")
	p := runPrometheus(t, program, fmt.Sprintf(`{global: {scrape_interval: %v, evaluation_interval: 250ms}, rule_files: [alerts.yml],
  scrape_configs: [{job_name: natsfabric, file_sd_configs: [{files: [%q]}]}]}`, minute, targetsFile), rules)

	url := natstest.Start(t).URL()
	startReplica := func(url, service string) *proc {
		replica := command(t, "lead", service, "-k", "shop", "-s", url, "--ttl", "15s", "--retry", "--transfer-on-term",
			"--http", "127.0.0.1:0", "--", "sleep", "1000").start()
		awaitStatusCode(t, replica.httpURL()+"/readyz", 200)
		return replica
	}
	startServices := func() (replicas []*proc) {
		for _, service := range []string{"api", "billing", "mailer", "search"} {
			replicas = append(replicas, startReplica(url, service))
		}
		return replicas
	}
	scrape := func(procs ...*proc) {
		targets := cli.NamesOf(procs, func(p *proc) string { return strings.TrimPrefix(p.httpURL(), "http://") })
		natstest.Check(t, atomicfile.Replace(targetsFile, must(json.Marshal([]map[string]any{{"targets": targets}})), 0o600))
		untilWithin(t, time.Minute, fmt.Sprintf("^%d$", len(targets)), func() string {
			return fmt.Sprint(strings.Count(checkResponse(t, p.url+"/api/v1/targets?state=active", 200), `"scrapeUrl"`))
		})
	}

	old := startServices()
	web := command(t, "web", "-k", "shop", "-s", url, "--http", "127.0.0.1:0").start()
	scrape(append(old, web)...)
	p.awaitHealthy()
	began := time.Now()
	for range 2 {
		next := startServices()
		scrape(slices.Concat(old, next, []*proc{web})...)
		scrape(append(next, web)...)
		for _, replica := range old {
			replica.stop()
		}
		old = next
		time.Sleep(3 * minute) // nothing shows that an alert is not going to fire
	}
	p.awaitHealthy()
	if got := p.query(nameAlerts(fmt.Sprintf(`max_over_time(ALERTS{alertstate="firing"}[%.0fs])`, time.Since(began).Seconds()))); got != "" {
		t.Errorf("the deploys have fired these alerts: %s", got)
	}

	// A leader on another server is a second one.
	scrape(append(old, web, startReplica(natstest.Start(t).URL(), "api"))...)
	untilWithin(t, time.Minute, "^TwoLeaders$", func() string { return p.query(nameAlerts(`ALERTS{alertstate="firing"}`)) })
}

// promtool accepts the shipped configuration, and the rules that it names.
func TestPrometheusConfig(t *testing.T) {
	promtool := natstest.Program(t, "promtool", "run .ci/promtool")
	if out, err := exec.Command(promtool, "check", "config", filepath.Join(deployDir, "monitoring", "prometheus.yml")).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	_, env := deployment{}.resolve(t, readDeployFile(t, webUnit))
	contains(t, "prometheus.yml", readDeployFile(t, "monitoring/prometheus.yml"), `targets: ["`+env["ADDRESS"]+`"]`)
}
