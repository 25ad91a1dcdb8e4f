package consume

import (
	"context"
	"errors"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A group that keeps running stores its settings in the new bucket. Its cursors do not show the
// partitioning or the output, without which an operator could neither skip nor reset.
func TestGroupOutlivesItsBucket(t *testing.T) {
	natstest.Gate(t)
	for name, lose := range map[string]func(b *fixture){
		"bucket is deleted": func(b *fixture) { natstest.DeleteStream(b.t, b.js, "KV_fab_c_production") },
		"server returns empty": func(b *fixture) {
			b.s.Stop()
			natstest.Check(b.t, os.RemoveAll(b.s.StoreDir()))
			b.s.Start()
			time.Sleep(time.Second)
			b.create()
			b.partition(8)
			b.bills(nil)
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			b.partition(8)
			cfg, bill := b.billing("atomic")
			cfg.PartitionToken = 3
			a := b.join("a", cfg, func(ctx context.Context, m *Message) error {
				if m.Key == "bad" {
					return errors.New("no")
				}
				return bill(ctx, m)
			})
			time.Sleep(2 * time.Second)
			want := natstest.Must(ListGroups(t.Context(), a.node))(t)

			before := a.node.Incarnation()
			lose(b)
			natstest.Eventually(t, "a has partitions in the new bucket", func() bool {
				_, err := a.group.Token(0)
				return err == nil && a.node.Incarnation() != before
			})
			b.send("bad", "ada")
			b.await(1)

			if got := natstest.Must(ListGroups(t.Context(), a.node))(t); !reflect.DeepEqual(got, want) {
				t.Errorf("groups = %+v, want %+v", got, want)
			}
			if err := SkipMessage(natstest.Within(t, time.Minute), a.node, Config{Group: "g"}, 1); err != nil {
				t.Errorf("SkipMessage = %v, want nil", err)
			}
		})
	}
}
