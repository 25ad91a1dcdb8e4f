package balance

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A new group raises one fence, and the others before their first Put. Tokens grow all the same, and the server refuses a
// former holder, whether it has written before or not.
func TestLateFences(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const parts = 2 * manyFences
		cfg := Config{Mode: StrictIndex, Partitions: parts}
		tokens := func(m *seen) (list []uint64) {
			time.Sleep(5 * time.Second)
			for i := range parts {
				token, _ := m.Token(i)
				list = append(list, token)
			}
			return list
		}
		put := func(m *seen, i int) error { return m.Put(within(t, time.Minute), i, "cart", []byte(m.node.PID())) }
		a := in(t, s, "a", cfg)
		first := tokens(a)
		natstest.Check(t, put(a, 1))
		fences, err := a.member.host.Session.Bucket().Keys(t.Context(), lease.KeyFence("g", "*"))
		if token, _ := a.Token(1); err != nil || len(fences) != 2 || token == 0 || token != first[1] {
			t.Errorf("after one Put the fences are %q, %v, and the token is %d, want two fences and %d", fences, err, token, first[1])
		}
		natstest.Check(t, a.Drain(within(t, time.Minute), nil))
		b := in(t, s, "b", cfg)
		for i, token := range tokens(b) {
			if token <= first[i] {
				t.Errorf("partition %d has token %d after %d", i, token, first[i])
			}
		}
		st, _ := a.member.host.Session.State()
		a.member.strict.use(newSlots([]span{{0, parts}}), st.Hold) // a believes that it still has them
		for i := range 3 {
			if err := put(a, i); !errors.Is(err, ErrNotHeld) {
				t.Errorf("Put of the former holder for partition %d = %v, want ErrNotHeld", i, err)
			}
		}
		withdraw(t, a, b)
	})
}
