package balance

import (
	"os"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The server comes back with an old copy of its store, and one member of a strict group does not come back. Its last
// incarnation, which is in the view that the others know, is missing in the bucket. The others take over what it had.
func TestStrictAfterARollback(t *testing.T) {
	natstest.Slow(t)
	for _, cfg := range []Config{{Mode: StrictIndex}, {Mode: StrictEpoch, Layout: Sticky}} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, b, c := in(t, s, "a", cfg), in(t, s, "b", cfg), in(t, s, "c", cfg)
			a.awaitShare(t, time.Minute, 0, 1, 3)
			withdraw(t, c)
			leaveFabric(t, c.node)
			old := t.TempDir()
			s.Stop()
			natstest.Check(t, os.CopyFS(old, os.DirFS(s.StoreDir())))
			s.Start()
			c = in(t, s, "c", cfg)
			time.Sleep(time.Minute)
			s.Stop()
			c.link.Sever()
			natstest.Check(t, os.RemoveAll(s.StoreDir()))
			natstest.Check(t, os.CopyFS(s.StoreDir(), os.DirFS(old)))
			s.Start()
			for range 600 {
				time.Sleep(100 * time.Millisecond)
				sa, sb := a.Share(), b.Share()
				for i := range sa.Indices() {
					if sb.Has(i) {
						t.Fatalf("both have %d: %v, %v", i, sa, sb)
					}
				}
			}
			if sa, sb := a.Share(), b.Share(); sa.Total != 2 || sa.Workers+sb.Workers != 2 {
				t.Errorf("a minute later a has %v and b has %v, want one index of 2 each", sa, sb)
			}
			c.link.Heal()
			time.Sleep(time.Minute) // c joins again, and can leave
		})
	}
}
