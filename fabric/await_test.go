package fabric

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestAwaitMembers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join := func(pid PID) *Node {
			return natstest.Must(Join(t.Context(), Config{Cluster: "c", PID: pid, Conn: s.Connect()}))(t)
		}
		a := join("a")
		defer a.Leave(context.Background())
		ctx := natstest.Within(t, time.Minute)
		if v, err := a.AwaitMembers(ctx, 2); !errors.Is(err, context.DeadlineExceeded) || len(v.Members) != 1 {
			t.Errorf("alone it returns %v, %v", v, err)
		}
		done := natstest.Go(func() int {
			v, _ := a.AwaitMembers(t.Context(), 3)
			return len(v.Members)
		})
		for _, pid := range []PID{"b", "c"} {
			n := join(pid)
			defer n.Leave(context.Background())
		}
		if got := <-done; got != 3 {
			t.Errorf("it returns with %d members, want 3", got)
		}
	})
}
