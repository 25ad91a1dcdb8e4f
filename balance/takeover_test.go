package balance

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The member that coordinates the fabric and the group is killed, and nobody sends it anything. The others have its share
// soon, whenever that happens. In a strict group its lease decides all the same.
func TestCoordinatorKilled(t *testing.T) {
	for _, tt := range []struct {
		mode               Mode
		after, least, most time.Duration
	}{
		{Default, 2000 * time.Millisecond, 0, 600 * time.Millisecond},
		{Default, 2080 * time.Millisecond, 0, 600 * time.Millisecond},
		{Default, 2160 * time.Millisecond, 0, 600 * time.Millisecond},
		{StrictIndex, 2 * time.Second, ttl * 5 / 8, 2 * ttl},
	} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, b := in(t, s, "a", Config{Mode: tt.mode}), in(t, s, "b", Config{Mode: tt.mode})
			b.awaitShare(t, time.Minute, 1, 1, 2)
			time.Sleep(tt.after)
			a.link.Sever()
			took := b.awaitShare(t, time.Minute, 0, 1, 1)
			if t.Logf("mode %d: %v", tt.mode, took); took < tt.least || took > tt.most {
				t.Errorf("mode %d: the other member has index 0 after %v, want %v to %v", tt.mode, took, tt.least, tt.most)
			}
		})
	}
}
