package status_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/ops/gauge"
	"github.com/natsfabric/natsfabric/status"
)

// A cluster cannot run in fake time, so a single server reports the replicas here.
func TestLostReplicaIsAProblemOfItsServer(t *testing.T) {
	natstest.Gate(t)
	for _, stream := range []string{"KV_fab_shop_production", "fab_shop_production_mail"} {
		for _, tt := range []struct {
			silences []time.Duration // of the followers
			objects  []string
		}{
			{[]time.Duration{time.Second, 15 * time.Second}, nil},
			{[]time.Duration{time.Second, 25 * time.Second}, []string{"s1"}},
			{[]time.Duration{time.Second}, []string{""}},
		} {
			natstest.RunBubble(t, stream, func(t *testing.T, s *natstest.Server) {
				join(t, s.Link(), "a", func(c *fabric.Config) { c.Mailbox.On = true })
				nc := s.Connect()
				info := natstest.Stream(t, natstest.JetStream(t, nc), stream).CachedInfo()
				info.Config.Replicas = 3
				info.Cluster = &jetstream.ClusterInfo{Leader: "leader"}
				for i, silence := range tt.silences {
					info.Cluster.Replicas = append(info.Cluster.Replicas, &jetstream.PeerInfo{Name: fmt.Sprint("s", i), Active: silence})
				}

				reply := []byte(text(t, info))
				stop := s.Intercept("$JS.API.STREAM.INFO."+stream, func([]byte) []byte { return reply })
				f := natstest.Must(status.Read(t.Context(), status.Config{Conn: nc, Cluster: "shop"}))(t)
				stop()

				var got []string
				for _, sample := range gauge.SamplesOf(f) {
					if sample.Family == gauge.ProblemObjects && sample.LabelValues[0] == "replica_lost" {
						got = append(got, sample.LabelValues[2])
					}
				}
				if !slices.Equal(got, tt.objects) {
					t.Errorf("%s with the silences %v: replica_lost for %q, want %q", stream, tt.silences, got, tt.objects)
				}
			})
		}
	}
}

func TestHoldIsAProblemOfTheDisk(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a", func(c *fabric.Config) { c.Mailbox.On = true })
		js := natstest.JetStream(t, s.Connect())
		for _, name := range []string{"fab_shop_production_mail", "fab_shop_production_dead"} {
			cfg := natstest.Stream(t, js, name).CachedInfo().Config
			cfg.MaxBytes = 1
			cfg.Metadata = map[string]string{"natsfabric_held": "server 1048576"}
			natstest.UpdateStream(t, js, cfg)
		}

		problems := natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t).Problems
		if len(problems) != 1 {
			t.Fatalf("the problems = %s, want one", text(t, problems))
		}
		if got, want := problems[0].Code, status.CodeBucketFilling; got != want {
			t.Errorf("the code = %s, want %s", got, want)
		}
		if got := problems[0].Text; !strings.Contains(got, "disk") {
			t.Errorf("the text = %q, want it to name the disk", got)
		}
	})
}

func TestFillingBucketNamesTheLeases(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		js := natstest.JetStream(t, s.Connect())
		natstest.Must(js.Publish(t.Context(), "$KV.fab_shop_production.d.group.value", make([]byte, 85_000)))(t)
		cfg := natstest.Stream(t, js, "KV_fab_shop_production").CachedInfo().Config
		cfg.MaxBytes = 100_000
		natstest.UpdateStream(t, js, cfg)

		problems := natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t).Problems
		if len(problems) != 1 {
			t.Fatalf("the problems = %s, want one", text(t, problems))
		}
		if got := problems[0].Text; !strings.Contains(got, "lose their leases") {
			t.Errorf("the text = %q, want it to name the leases", got)
		}
	})
}

func TestAlertRulesForReplicas(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	healthy := []string{`connected{} 1x40`, `status_readable{} 1x40`}
	lost := func(server, minutes string) string {
		return fmt.Sprintf(`problems_by_object{code="replica_lost",severity="warning",object=%q} %s`, server, minutes)
	}
	runRuleTests(t, time.Minute, []fields{
		ruleTest("a lasting loss", append(healthy, lost("c", "_x30 1x10")), `{alertname="NatsfabricWarning",code="replica_lost",object="c"}`),
		ruleTest("a slow rolling restart", append(healthy, lost("a", "_x29 1x3 stale"), lost("b", "_x33 1x3 stale"), lost("c", "_x37 1x3"))),
	})
}
