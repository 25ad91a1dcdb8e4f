package balance

import (
	"testing"
	"time"
)

// A connection breaks with a write of the member's record in it, which reaches the server after the
// member has left the group. Its node keeps running.
func TestLateWriteBringsBackNoMember(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, join joinFunc) {
		a, b := join.group(t, "a", Config{}), join.group(t, "b", Config{})
		a.awaitShare(t, time.Minute, 0, 1, 2)
		b.link.Cut()
		if err := b.SetWorkers(within(t, 100*time.Millisecond), 2); err == nil {
			t.Fatal("SetWorkers has succeeded without a connection")
		}
		deliver := b.link.Abandon()
		b.link.Heal()
		leaveGroup(t, b)
		a.awaitShare(t, time.Minute, 0, 1, 1)

		deliver()
		time.Sleep(2 * ttl)

		if got := a.Share().Total; got != 1 {
			t.Errorf("the total is %d, want 1; the members: %v", got, a.Members())
		}
	})
}
