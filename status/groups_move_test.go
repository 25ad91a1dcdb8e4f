package status_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// Work that takes its time to finish is no problem, but work that never does is one.
func TestSlowMoveBecomesAProblem(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a", "b")
		cfg := balance.Config{Group: "feeds", Partitions: 2, Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) { <-t.Context().Done() }}
		natstest.Must(balance.Join(t.Context(), c.members["a"], cfg))(t)
		time.Sleep(time.Second)
		natstest.Must(balance.Join(t.Context(), c.members["b"], cfg))(t)
		time.Sleep(25 * time.Second)
		c.checkOnlyProblem("after 25 s", "", "")
		time.Sleep(10 * time.Second)
		got := c.read(c.connectionOnlyConfig()).Problems
		if len(got) != 2 || got[0].Code != status.CodeGroupUnassigned || got[1].Code != status.CodeWorkOverdue {
			t.Fatalf("after 35 s: problems %+v, want the unassigned partition and the overdue OnRevoke", got)
		}
		if want := "1 of the 2 partitions of feeds are unassigned"; got[0].Text != want {
			t.Errorf("after 35 s: the text is %q, want %q", got[0].Text, want)
		}
	})
}
