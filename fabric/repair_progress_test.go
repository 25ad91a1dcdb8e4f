package fabric_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The replicas of each stream need a minute to catch up, far more than the command's timeout.
func TestRepairReportsTheProgressOfReplicas(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := fabric.Config{Cluster: "shop", NATS: s.Link().Options()}
		natstest.Check(t, natstest.Must(fabric.Join(t.Context(), cfg))(t).Leave(t.Context()))
		natstest.Check(t, fabric.CreateMailboxes(t.Context(), cfg, "a"))

		began := time.Now()
		caughtUpAfter := map[string]time.Duration{"KV_fab_shop_production": time.Minute, "fab_shop_production_mail": 2 * time.Minute}
		for stream := range natstest.JetStream(t, s.Connect()).ListStreams(t.Context()).Info() {
			stream.Config.Replicas = 2
			s.Intercept("$JS.API.STREAM.INFO."+stream.Config.Name, func([]byte) []byte {
				lag := uint64(max(caughtUpAfter[stream.Config.Name]-time.Since(began), 0))
				stream.Cluster = &jetstream.ClusterInfo{Leader: "a", Replicas: []*jetstream.PeerInfo{{Name: "b", Lag: lag, Current: lag == 0}}}
				reply, _ := json.Marshal(stream)
				return reply
			})
		}

		err := progress.Run(t.Context(), 10*time.Second, func(ctx context.Context) error {
			_, err := fabric.Repair(ctx, cfg, 2, false)
			return err
		})
		if took := time.Since(began); err != nil || took < 2*time.Minute {
			t.Errorf("Repair = %v after %v, want it to succeed after 2 minutes", err, took)
		}
	})
}
