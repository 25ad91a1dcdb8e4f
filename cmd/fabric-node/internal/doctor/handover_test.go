package doctor

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestOnlyAHandoverRepeatsTheChecks(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		electedAfter time.Duration
		wantRuns     int
	}{
		"handover":      {electedAfter: 100 * time.Millisecond, wantRuns: 2},
		"no quorum":     {electedAfter: time.Hour, wantRuns: 1},
		"another fault": {electedAfter: -time.Minute, wantRuns: 1},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			d := doctorOfFourMembers(t, s, fabric.DefaultLease, 0)
			d.ctl = d.nc
			d.account = natstest.Must(d.bucket.Account(t.Context()))(t)

			// A single server has no elections, so its reply is replaced.
			elected := time.Now().Add(tt.electedAfter)
			defer s.Intercept("$JS.API.STREAM.INFO.KV_"+kv.Name("c", "test"), func([]byte) []byte {
				info := jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: 3}, TimeStamp: time.Now()}
				if time.Now().After(elected) {
					info.Cluster = &jetstream.ClusterInfo{Leader: "b", LeaderSince: &elected}
				}
				reply, _ := json.Marshal(info)
				return reply
			})()

			runs := 0
			d.runAcrossHandover(t.Context(), func(ctx context.Context) {
				runs++
				d.bucket.Inspect(ctx)
				d.Found.add("replicas", Critical, "fix", "run %d", runs)
			})
			if runs != tt.wantRuns {
				t.Errorf("the checks ran %d times, want %d", runs, tt.wantRuns)
			}
			if len(d.Found) != 1 {
				t.Errorf("found %v, want only the finding of the last run", d.Found)
			}
		})
	}
}
