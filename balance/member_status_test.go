package balance

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestLightMemberNeedsNoPartition(t *testing.T) {
	natstest.Medium(t)
	for name, heavy := range map[string]Config{
		"weight":  {Partitions: 4, Weight: 10},
		"workers": {Partitions: 4, Workers: 10},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			joinGroup(t, s, "heavy", heavy)
			light := joinGroup(t, s, "light", Config{Partitions: 4})
			time.Sleep(time.Second)
			if got := light.member.groupStatus(); got.Held != 0 || got.Lacks != "" {
				t.Errorf("status = %+v, want it to hold and lack nothing", got)
			}
		})
	}
}

func TestHasFractionalShare(t *testing.T) {
	for _, tt := range []struct {
		kind        string
		self, other roster.Request
		want        bool
	}{
		{"partitions", roster.Request{}, roster.Request{Weight: 3}, false},
		{"partitions", roster.Request{}, roster.Request{Weight: 2, Workers: 2}, true},
		{"partitions", roster.Request{}, roster.Request{Weight: 4, Idle: true}, false},
		{"partitions", roster.Request{Idle: true}, roster.Request{Weight: 4}, false},
		{"partitions", roster.Request{Zone: "y"}, roster.Request{Weight: 4, Zone: "z"}, true},
		{"zones", roster.Request{Zone: "y"}, roster.Request{Weight: 4, Zone: "z"}, false},
	} {
		members := []*roster.Member{{PID: "a", Request: tt.self}, {PID: "b", Request: tt.other}}
		if got := hasFractionalShare("a", &roster.View{Kind: tt.kind, Units: 4, Members: members}); got != tt.want {
			t.Errorf("kind %s, %+v beside %+v: got %v, want %v", tt.kind, tt.self, tt.other, got, tt.want)
		}
	}
}
