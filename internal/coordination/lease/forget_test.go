package lease_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// useElection has p lead the election name once, and keep a value. It returns the grant, which has ended.
func useElection(t *testing.T, p *proc, name, value string) *lease.Grant {
	t.Helper()
	g := acquire(t, p, bucketkey.Election(name), 0)
	natstest.Check(t, g.Put(t.Context(), bucketkey.ElectionValue(name, "k"), []byte(value)))
	release(t, g)
	return g
}

// storedValue returns what the leaders of an election have kept.
func storedValue(t *testing.T, p *proc, name string) string {
	t.Helper()
	value := natstest.Must(p.Entry(t.Context(), bucketkey.ElectionValue(name, "k")))(t)
	return string(value)
}

// Forget forgets the elections that nobody has used for long, and no others.
func TestForget(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const age = 10 * time.Minute
		a, b, c := start(t, s, "a"), start(t, s, "b"), start(t, s, "c")
		for _, name := range []string{"old", "soon", "led", "died", "young", "back"} {
			useElection(t, a, name, "1")
		}
		acquire(t, a, bucketkey.Election("led"), 0)
		acquire(t, c, bucketkey.Election("died"), 0)
		c.crash()
		time.Sleep(age)
		useElection(t, a, "young", "2")

		forget := func(dry bool, want ...string) {
			t.Helper()
			if got, err := b.Forget(within(t, time.Minute), bucketkey.AllElections, age, dry); err != nil || !slices.Equal(got, want) {
				t.Errorf("Forget, dry: %v = %q, %v, want %q", dry, got, err, want)
			}
		}
		forget(true, "back", "old", "soon")
		go func() { // Forget sees that nobody has used "back", and waits until b has used it
			g, err := b.Claim(bucketkey.Election("back")).AcquireBy(t.Context(), lease.Policy{Delay: func() time.Duration { return time.Second }})
			if err != nil {
				t.Error(err)
				return
			}
			if err := errors.Join(g.Put(t.Context(), bucketkey.ElectionValue("back", "k"), []byte("3")), g.Release(t.Context())); err != nil {
				t.Error(err)
			}
		}()
		synctest.Wait()
		forget(false, "old", "soon")
		forget(false)
		for name, want := range map[string]string{"old": "", "soon": "", "led": "1", "died": "1", "young": "2", "back": "3"} {
			if got := storedValue(t, b, name); got != want {
				t.Errorf("%s has kept %q, want %q", name, got, want)
			}
		}
		if g := useElection(t, b, "soon", "4"); g.Term != 3 {
			t.Errorf("soon after, it is term %d, want 3: it is counted on", g.Term)
		}
		last := useElection(t, b, "young", "5").Token
		leave(t, a, b)
		time.Sleep(2 * time.Hour)
		a = start(t, s, "a")
		defer leave(t, a)
		if left, err := a.Bucket().List(t.Context(), "e.old.*"); err != nil || len(left) > 0 {
			t.Errorf("old has the values %v, %v, want none", left, err)
		}
		if got := storedValue(t, a, "soon"); got != "4" {
			t.Errorf("soon has kept %q, want 4", got)
		}
		if g := useElection(t, a, "old", "6"); g.Term != 3 || g.Token <= last {
			t.Errorf("of old it is term %d with token %d, want term 3, with one above %d", g.Term, g.Token, last)
		}
		if got, err := a.Forget(within(t, time.Minute), bucketkey.AllElections, age, false); err != nil || !slices.Contains(got, "died") {
			t.Errorf("Forget = %q, %v, want also the election whose leader nobody else found dead", got, err)
		}
	})
}

// Forget reads the claims before it acquires them. A name that is used in between must keep its data.
func TestForgetKeepsANameThatIsUsedMeanwhile(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const age = time.Minute
		a, b := start(t, s, "a"), start(t, s, "b")
		defer leave(t, a, b)
		useElection(t, a, "back", "1")
		time.Sleep(age + time.Second)
		names, err := b.ForgetExcept(within(t, time.Minute), bucketkey.AllElections, age, false, func(context.Context, string, lease.ClaimRecord) (bool, error) {
			useElection(t, a, "back", "2")
			return false, nil
		})
		if got := storedValue(t, b, "back"); err != nil || len(names) > 0 || got != "2" {
			t.Errorf("ForgetExcept = %q, %v, and the value is %q; want nothing deleted", names, err, got)
		}
	})
}

// All members of a group have died long ago. The server has forgotten their PIDs, except one whose end nobody has noted. While Forget makes sure that
// they have ended, nobody else can coordinate the group. So Forget waits for all of them at the same time.
func TestForgetGroupOfTheDead(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		defer leave(t, a)
		release(t, acquire(t, a, bucketkey.RosterClaim(bucketkey.GroupRoster("g")), 0))
		last := start(t, s, "pod-0")
		incs := [10]uint64{stateOf(last).Incarnation}
		last.crash()
		for i, inc := range incs {
			pid := fmt.Sprint("pod-", i)
			value := fmt.Appendf(nil, `{"key":%q,"pid":%q,"inc":%d}`, bucketkey.GroupMember("g", pid), pid, max(inc, 1))
			natstest.Must(a.Bucket().Put(t.Context(), kv.Write{Key: bucketkey.GroupMember("g", pid), Value: value}))(t)
		}
		time.Sleep(time.Hour)
		began := time.Now()
		names, err := a.Forget(within(t, 5*time.Minute), bucketkey.AllGroupClaims, time.Minute, false)
		if took := time.Since(began); err != nil || !slices.Equal(names, []string{"g"}) || took > 20*time.Second {
			t.Errorf("Forget = %q, %v after %v, want g after the time of one lease", names, err, took)
		}
	})
}
