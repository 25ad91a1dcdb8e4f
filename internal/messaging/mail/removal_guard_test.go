package mail

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

func fixedCheck(result bool, err error) ProcessCheck {
	return func(context.Context, string) (bool, error) { return result, err }
}

func TestRemovalGuard(t *testing.T) {
	errUnreadable := errors.New("the bucket is not readable")
	yes, no := fixedCheck(true, nil), fixedCheck(false, nil)
	var (
		running   = RemovalGuard{IsRunning: yes, HoldsPID: yes}
		leaseless = RemovalGuard{IsRunning: no, HoldsPID: yes}
		left      = RemovalGuard{IsRunning: no, HoldsPID: no}
		unknown   = RemovalGuard{IsRunning: fixedCheck(false, errUnreadable), HoldsPID: fixedCheck(false, errUnreadable)}
	)
	now := time.Now()
	replicated := func(age, ledFor time.Duration) jetstream.ConsumerInfo {
		return jetstream.ConsumerInfo{Created: now.Add(-age), TimeStamp: now, Cluster: &jetstream.ClusterInfo{
			Leader: "a", LeaderSince: new(now.Add(-ledFor)), Replicas: []*jetstream.PeerInfo{{Current: true}, {Current: true}},
		}}
	}
	cutOff := &jetstream.ClusterInfo{Leader: "a", Replicas: []*jetstream.PeerInfo{{Active: time.Minute}, {Active: time.Minute}}}

	for _, tt := range []struct {
		name  string
		box   jetstream.ConsumerInfo
		guard RemovalGuard
		want  error
	}{
		{"a pull waits", jetstream.ConsumerInfo{NumWaiting: 1}, left, ErrInUse},
		{"the leader is cut off", jetstream.ConsumerInfo{Cluster: cutOff}, left, replicas.CheckLeader(cutOff)},
		{"an election has outlasted the lease", replicated(time.Hour, time.Second), leaseless, errMayPull},
		{"a new leader, and no bucket", replicated(time.Hour, time.Second), unknown, errMayPull},
		{"a new leader, and the process has left", replicated(time.Hour, time.Second), left, nil},
		{"the new leader has got no pull", replicated(time.Hour, pullRecoveryTime), leaseless, nil},
		{"the first leader of a new mailbox", replicated(time.Second, time.Second), leaseless, nil},
		{"the inbox is full", jetstream.ConsumerInfo{NumAckPending: 1}, running, ErrInUse},
		{"unsettled messages, and no bucket", jetstream.ConsumerInfo{NumAckPending: 1}, unknown, errUnreadable},
		{"a busy process was killed", jetstream.ConsumerInfo{NumAckPending: 1}, leaseless, nil},
		{"between two pulls", jetstream.ConsumerInfo{}, running, errMayPull},
		{"an idle mailbox, and no bucket", jetstream.ConsumerInfo{}, unknown, errMayPull},
		{"an idle process was killed", jetstream.ConsumerInfo{}, leaseless, nil},
	} {
		if got := tt.guard.check(t.Context(), "p", &tt.box); !errors.Is(got, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

// A whole fleet may run without its mailboxes, and one deadline must suffice for all of them.
func TestRemovalGuardWaitsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guard := RemovalGuard{IsRunning: fixedCheck(true, nil)}
		idle := &jetstream.ConsumerInfo{}
		for range 2 {
			if got := guard.check(t.Context(), "a", idle); got != errMayPull {
				t.Errorf("during the wait: got %v, want %v", got, errMayPull)
			}
			time.Sleep(maxPullGap / 2)
		}

		for _, pid := range []string{"a", "b"} {
			if got := guard.check(t.Context(), pid, idle); got != nil {
				t.Errorf("%s after the wait: got %v, want nil", pid, got)
			}
		}
	})
}
