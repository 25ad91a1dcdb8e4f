package tests

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const historyStream = "fab_t_production_history"

// TestDoctorOfACluster runs doctor on three servers. At first it reports only the missing authentication
// and a waiting message. After a server is killed, it also reports that server and its replicas.
func TestDoctorOfACluster(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := natstest.StartProcesses(t, 3)
	a := nodetest.Join(t, c.URL(), "a")
	natstest.Check(t, a.SendMsg(natstest.Within(t, nodetest.WaitTimeout), &fabric.Message{To: "c", Mode: fabric.Durable}))
	awaitDiagnosis(t, c.URL(), "fabric", "identity") // a copy may be behind for a moment
	all := c.URL()                                   // with the one that is killed
	c.Kill(slices.IndexFunc([]int{0, 1, 2}, func(i int) bool { return i != c.LeaderOf(nodetest.Bucket) && i != c.LeaderOf(historyStream) }))
	nodetest.Join(t, c.URL(), "b")
	if got := diagnose(t, all); slices.Contains(got, "history") { // its copy is behind, too, but only because the server is down
		t.Errorf("found %v, want nothing about the history", got)
	}
	awaitDiagnosis(t, all, "fabric", "identity", "mail", "replicas", "routes")
}

// awaitDiagnosis runs doctor until exactly the wanted checks report a problem.
func awaitDiagnosis(t *testing.T, url string, want ...string) {
	t.Helper()
	fabricNode(t) // building it takes a part of the patience otherwise
	nodetest.Until(t, func() error {
		got := diagnose(t, url)
		return nodetest.ErrorUnless(slices.Equal(got, want), "found %v, want %v", got, want)
	})
}

// diagnose runs doctor and returns the checks that found something, each once.
func diagnose(t *testing.T, url string) (checks []string) {
	t.Helper()
	out, err := exec.CommandContext(natstest.Within(t, nodetest.WaitTimeout), fabricNode(t), "doctor", "-k", "t", "-s", url, "-o", "json").Output()
	var found struct {
		Findings []struct{ Check, Severity, Message, Fix string }
	}
	if jsonErr := json.Unmarshal(out, &found); jsonErr != nil {
		t.Fatalf("%v, %v: %s", err, jsonErr, out)
	}
	for _, f := range found.Findings {
		if f.Severity == "ok" {
			continue
		}
		if strings.TrimSpace(f.Fix) == "" {
			t.Errorf("%s: %s: there is no fix", f.Check, f.Message)
		}
		checks = append(checks, f.Check)
	}
	slices.Sort(checks)
	return slices.Compact(checks)
}

// TestDoctorFindsALostCopy makes a server unable to read its replica of a compressed history. doctor must
// name the server, and the fix that it prints must recreate the replica with all records.
func TestDoctorFindsALostCopy(t *testing.T) {
	natstest.Campaign(t)
	var dirs [3]string
	c := natstest.StartSetup(t, 3, natstest.Setup{Disk: func(i int, dir string) { dirs[i] = dir }})
	nodetest.Join(t, c.URL(), "a")
	awaitDiagnosis(t, c.URL(), "identity")
	victim := (c.LeaderOf(historyStream) + 1) % 3
	c.Stop(victim)
	blocks, _ := filepath.Glob(filepath.Join(dirs[victim], "jetstream", "*", "streams", historyStream, "msgs", "*.blk"))
	if len(blocks) == 0 {
		t.Fatal("the server has no copy")
	}
	for _, block := range blocks { // it begins as a compressed file, and goes on with plain records
		plain, err := os.ReadFile(block)
		natstest.Check(t, errors.Join(err, os.WriteFile(block, append([]byte("cmp\x01\x10"), plain...), 0o600)))
	}
	c.Start(victim)
	nodetest.Join(t, c.URL(), "b")
	awaitDiagnosis(t, c.URL(), "history", "identity")
	js := natstest.JetStream(t, c.Connect())
	stream := natstest.Stream(t, js, historyStream)
	records := stream.CachedInfo().State.Msgs
	c.Stop(victim)
	natstest.Check(t, os.RemoveAll(filepath.Dir(filepath.Dir(blocks[0]))))
	c.Start(victim)
	awaitDiagnosis(t, c.URL(), "identity")
	c.WaitReady()
	natstest.Eventually(t, "the server to lead the history, and so to answer from its own copy", func() bool {
		c.StepDown(historyStream)
		return c.LeaderOf(historyStream) == victim
	})
	if info, err := stream.Info(t.Context()); err != nil || info.State.Msgs < records {
		t.Errorf("the history had %d records, and has %+v, %v", records, info, err)
	}
}

// TestDoctorOnServersWithNamesOnly uses a cluster whose servers advertise IP addresses, while their
// certificates contain only host names. Clients must still reconnect, and doctor must report no problem.
func TestDoctorOnServersWithNamesOnly(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	ca, cert, key := nodetest.WriteCertificates(t, "localhost")

	ports := []int{must(natstest.FreePort()), must(natstest.FreePort())}
	var url string
	for i := range ports {
		s := natstest.Start(t, func(o *server.Options) {
			o.ServerName = fmt.Sprint("s", i)
			o.Cluster = server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: ports[i]}
			o.Routes = server.RoutesFromStr(fmt.Sprintf("nats://127.0.0.1:%d,nats://127.0.0.1:%d", ports[0], ports[1]))
		}, withCertificate(cert, key))
		url = strings.Replace(s.URL(), "nats://127.0.0.1", "tls://localhost", 1)
	}
	nc := natstest.Dial(t, url, nats.RootCAs(ca))
	natstest.Eventually(t, "the servers to find each other", func() bool { return len(nc.DiscoveredServers()) > 0 })
	context := nodetest.TempFile(t, "context.json", must(json.Marshal(map[string]string{"url": url, "ca": ca})))
	out, _ := exec.CommandContext(natstest.Within(t, nodetest.WaitTimeout), fabricNode(t), "doctor", "-k", "t", "--context", context, "-o", "json").Output()
	if text := string(out); !strings.Contains(text, `"check": "server"`) || strings.Contains(text, `"check": "routes"`) {
		t.Errorf("doctor finds something wrong with the routes:\n%s", text)
	}
}
