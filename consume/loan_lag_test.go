package consume

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A key whose handler runs while its partition moves is stuck only when the handler has run for long.
func TestLentKeyIsNotStuck(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		h, release := b.deaf(b.note)
		a := b.join("a", Config{}, h)
		defer release()
		b.publish(10, 10)
		time.Sleep(time.Second)
		b.join("b", Config{}, nil)
		for _, want := range []int{0, 10} {
			time.Sleep(3 * time.Second)
			if lag := natstest.Must(ReadLag(t.Context(), a.node, Config{Group: "g"}))(t); len(lag.Stuck) != want {
				t.Errorf("stuck are %+v, want %d keys", lag.Stuck, want)
			}
			time.Sleep(stuckAfter)
		}
	})
}
