package admin

import (
	"io"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestChangeOfReplicasOutlastsAPauseOfTheServer(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		flags                 repairFlags
		timeoutGiven, wantErr bool
	}{
		"replicas":      {flags: repairFlags{replicas: 1}},
		"given timeout": {flags: repairFlags{replicas: 1}, timeoutGiven: true, wantErr: true},
		"other repair":  {wantErr: true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			cfg := fabric.Config{Cluster: "c", Env: "test", Conn: s.Connect()}
			natstest.Check(t, natstest.Must(fabric.Join(t.Context(), cfg))(t).Leave(t.Context()))
			resume := s.Intercept("$JS.API.STREAM.INFO.fab_c_test_mail", func([]byte) []byte { return nil })
			defer time.AfterFunc(20*time.Second, resume).Stop()

			a := &cli.App{}
			a.AsyncStderr = io.Discard
			a.Opts.Timeout = 5 * time.Second
			a.Opts.TimeoutGiven = tt.timeoutGiven
			if _, err := tt.flags.repairStreams(t.Context(), a, cfg); (err != nil) != tt.wantErr {
				t.Errorf("got %v, want an error: %t", err, tt.wantErr)
			}
		})
	}
}
