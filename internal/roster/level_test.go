package roster_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// A later release may add fields to a view and to its members. They are still there after this release has
// coordinated, and all members have them.
func TestViewsOfALaterLevel(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := &hall{ears: map[int]func(string, []byte){}}
		a, b := take(t, s, h, "a", true), take(t, s, h, "b", false)
		a.wants.Store(named("a"))
		a.until(t, 1)
		e := natstest.Must(a.session.Bucket().Get(t.Context(), "v.x"))(t)
		value := strings.Replace(string(e.Value), `{`, `{"later":{"deep":[1]},`, 1)
		natstest.Must(a.session.Bucket().Put(t.Context(), kv.Write{Key: "v.x", Value: []byte(value), GuardRev: e.Rev}))(t)
		next := named("a", "c")
		next[1].Level, next[1].More = 3, json.RawMessage(`{"load":3}`)
		a.wants.Store(next)
		for _, p := range []*part{a, b} {
			m, ok := p.until(t, 2).Find("c")
			if !ok || m.Level != 3 || string(m.More) != `{"load":3}` {
				t.Errorf("%s sees %+v, want its level and all that it says", p.session.PID(), m)
			}
		}
		var err error
		if e, err = a.session.Bucket().Get(t.Context(), "v.x"); err != nil || !strings.Contains(string(e.Value), `"later":{"deep":[1]}`) {
			t.Errorf("the view is %s, %v, without what a later release had said", e.Value, err)
		}
		if packed := strings.Contains(string(e.Value), `"packed":`); !packed {
			t.Errorf("the view is stored as %s", e.Value)
		}
		if v, err := roster.ParseView(e); err != nil || len(v.Members) != 2 || string(v.Members[1].More) != `{"load":3}` {
			t.Errorf("%s is read as %+v, %v", e.Value, v, err)
		}
	})
}
