package consume

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A report whose write got no reply may be stored. It is replaced even if the member's state is
// again that of the report before it.
func TestUnacknowledgedReportIsReplaced(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.member("a", Config{})
		key := consumerecord.ReportKey("a", "g")
		report := func(risk *ConfigError) {
			a.checker.noteSettings(jetstream.StreamConfig{}, risk)
			a.reporter.storeReport(natstest.Within(t, 100*time.Millisecond))
		}
		report(nil)

		delayed := make(chan []byte, 10)
		stop := b.s.Intercept("$KV.fab_c_production."+key, func(data []byte) []byte {
			delayed <- data
			return nil
		})
		report(&ConfigError{Reason: "a warning that ends at once"})
		stop()
		data := natstest.Await(t, "the delayed write", delayed)
		natstest.Check(t, a.bucket.Update(t.Context(), key, reportTTL, func([]byte) ([]byte, error) { return data, nil }))

		report(nil)
		stored, _ := consumerecord.ParseReport(natstest.Must(a.bucket.Get(t.Context(), key))(t))
		if stored.Warning != "" {
			t.Errorf("the stored warning is %q, want none", stored.Warning)
		}
	})
}
