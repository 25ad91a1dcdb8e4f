package doctor

import (
	"fmt"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestLeaseAdvice(t *testing.T) {
	natstest.Gate(t)
	for _, c := range []struct {
		name     string
		servers  int
		config   string
		want     bool
		wantSync bool
	}{
		{"plain servers", 3, "", true, true},
		{"early elections", 3, fmt.Sprintf(`server_metadata { %q: "true" }`, replicas.EarlyElectionsKey), false, false},
		{"one server", 1, "", false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			url := natstest.StartSetup(t, c.servers, natstest.Setup{Config: c.config}).URLs()[0]
			unused := examineBehind(t, url)
			if unused.has("lease", healthy, "") {
				t.Errorf("without a fabric: found %v, want no advice, because an unset lease fits the servers", unused)
			}
			if unused.has("sync", healthy, "sync_interval") != c.wantSync {
				t.Errorf("without a fabric: found %v, want advice on syncing: %t", unused, c.wantSync)
			}
			if got := unused.worst(); got != Warning {
				t.Errorf("without a fabric: the severity of %v is %v, want %v", unused, got, Warning)
			}

			joinExamined(t, fabric.Config{URL: url, PID: "long", Lease: kv.ReplicatedLease})
			if got := examineBehind(t, url); got.has("lease", healthy, "") {
				t.Errorf("found %v, want no advice while all leases are long", got)
			}

			joinExamined(t, fabric.Config{URL: url, PID: "short", Lease: fabric.DefaultLease})
			if got := examineBehind(t, url); got.has("lease", healthy, "lease of 15s") != c.want {
				t.Errorf("found %v, want advice: %t", got, c.want)
			}
		})
	}
}
