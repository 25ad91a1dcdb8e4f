package tests

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestDoctorOnServersWithNamesOnly: the servers of a cluster name each other by their addresses, and their
// certificates have names only. Clients reconnect all the same, and doctor is content.
func TestDoctorOnServersWithNamesOnly(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	ca, cert, key := certificates(t, "localhost")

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
	natstest.Eventually(t, "the servers find each other", func() bool { return len(nc.DiscoveredServers()) > 0 })
	context := tempFile(t, "context.json", must(json.Marshal(map[string]string{"url": url, "ca": ca})))
	out, _ := exec.CommandContext(natstest.Within(t, patience), fabricNode(t), "doctor", "-k", "t", "--context", context, "-o", "json").Output()
	if text := string(out); !strings.Contains(text, `"check": "server"`) || strings.Contains(text, `"check": "routes"`) {
		t.Errorf("doctor finds something wrong with the routes:\n%s", text)
	}
}
