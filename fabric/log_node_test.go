package fabric_test

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestCleanLeaveLogsNoError(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var left atomic.Value
		log := logHook(func(line string) {
			if strings.Contains(line, "msg=left") {
				left.Store(line)
			}
		})
		n := join(t, s, "a", func(c *fabric.Config) { c.Logger = log.logger() })
		natstest.Check(t, n.Leave(t.Context()))

		const want = "msg=left pid=a\n"
		if got, _ := left.Load().(string); !strings.HasSuffix(got, want) {
			t.Errorf("logged %q, want a line that ends with %q", got, want)
		}
	})
}
