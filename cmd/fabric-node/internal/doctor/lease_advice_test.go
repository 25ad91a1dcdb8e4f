package doctor

import (
	"fmt"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/replicas"
)

func TestLeaseAdvice(t *testing.T) {
	natstest.Gate(t)
	for _, c := range []struct {
		name    string
		servers int
		config  string
		want    bool
	}{
		{"plain servers", 3, "", true},
		{"early elections", 3, fmt.Sprintf(`server_metadata { %q: "true" }`, replicas.EarlyElectionsKey), false},
		{"one server", 1, "", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			url := natstest.StartSetup(t, c.servers, natstest.Setup{Config: c.config}).URLs()[0]
			joinExamined(t, fabric.Config{URL: url, PID: "long", Lease: kv.ReplicatedLease})
			if got := examineBehind(t, url); got.has("lease", healthy, "") {
				t.Errorf("found %v, want no advice while all leases are long", got)
			}

			joinExamined(t, fabric.Config{URL: url, PID: "short"})
			if got := examineBehind(t, url); got.has("lease", healthy, "lease of 15s") != c.want {
				t.Errorf("found %v, want advice: %t", got, c.want)
			}
		})
	}
}
