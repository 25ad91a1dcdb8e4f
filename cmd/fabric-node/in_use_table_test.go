package main

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A deletionRow is a call or command that deletes, purges, prunes or resets something, and promises
// to refuse while that is in use.
type deletionRow struct {
	name string
	// ownFabric is set if the call concerns a whole fabric, which other rows must then not use.
	ownFabric bool
	// use starts to use the target. check tests that the target works and has lost nothing.
	use  func(*deletionTarget) (check func())
	call deletionCall
	// except names the columns and variants for which the call's help or comment promises nothing.
	except []string
}

// mail purge and PurgeDeadLetters have no row, because they refuse nothing.
var deletionRows = []deletionRow{
	{name: "fabric delete", ownFabric: true, use: useMailbox, call: commandCall("fabric delete --yes", "is in use")},
	{name: "fabric prune", ownFabric: true, use: useJobAndGroup, call: commandCall("fabric prune --older-than 1s --yes", "nothing has been unused")},
	{name: "fabric.RenewMail", ownFabric: true, use: useOldMailStream, call: libraryCall(callRenewMail, fabric.ErrMailWaiting)},
	{name: "fabric repair --mail", ownFabric: true, use: useOldMailStream, call: commandCall("fabric repair --mail", "still has 1")},
	{name: "fabric.RemoveMailboxes", use: useMailbox, call: libraryCall(callRemoveMailboxes, fabric.ErrPIDInUse), except: []string{shortSplit}},
	{name: "mail delete", use: useMailbox, call: commandCall("mail delete NAME --yes", "is in use")},
	{name: "member remove", use: useMailbox, call: commandCall("member remove NAME", "is in use")},
	{name: "consume.DeleteGroup", use: useConsumerGroup, call: libraryCall(callDeleteGroup, consume.ErrInUse)},
	{name: "consumer delete", use: useConsumerGroup, call: commandCall("consumer delete NAME --yes", "is in use")},
	{name: "consume.ResetGroup", use: useConsumerGroup, call: libraryCall(callResetGroup, consume.ErrInUse)},
	{name: "consumer reset", use: useConsumerGroup, call: commandCall("consumer reset NAME --from 1 --yes", "is in use")},
	{name: "balance.Delete", use: useBalanceGroup, call: libraryCall(callBalanceDelete, balance.ErrInUse)},
	{name: "group delete", use: useBalanceGroup, call: commandCall("group delete NAME --yes", "is in use")},
	{name: "Election.Delete", use: useElection, call: libraryCall(callElectionDelete, election.ErrInUse)},
	{name: "election delete", use: useElection, call: commandCall("election delete NAME --yes", "is in use")},
	{name: "Election.Delete of a job", use: useJob, call: libraryCall(callElectionDelete, election.ErrInUse)},
	{name: "job delete", use: useJob, call: commandCall("job delete NAME --yes", "is in use")},
	{name: "server remove", use: useServer, call: commandCall("server remove s0 --credentials CREDENTIALS", "is running"), except: []string{"outage", "healing"}},
}

func callRenewMail(ctx context.Context, d *deletionTarget) error {
	_, err := fabric.RenewMail(ctx, d.operatorConfig(), false)
	return err
}

func callRemoveMailboxes(ctx context.Context, d *deletionTarget) error {
	return fabric.RemoveMailboxes(ctx, d.operatorConfig(), fabric.PID(d.name))
}

func callDeleteGroup(ctx context.Context, d *deletionTarget) error {
	return consume.DeleteGroup(ctx, d.operator, consume.Config{Group: d.name})
}

func callResetGroup(ctx context.Context, d *deletionTarget) error {
	_, err := consume.ResetGroup(ctx, d.operator, consume.Config{Group: d.name})
	return err
}

func callBalanceDelete(ctx context.Context, d *deletionTarget) error {
	return balance.Delete(ctx, d.operator, d.name)
}

func callElectionDelete(ctx context.Context, d *deletionTarget) error {
	return must(election.New(d.operator, election.Config{Name: d.name})).Delete(ctx)
}

// shortSplit heals before any reply shows that the leader is cut off.
const shortSplit = "after a second"

// deletionEvents has the columns of the table, some in several variants. When an event begins,
// operatorHome leads everything.
var deletionEvents = []struct {
	column, variant string
	mark            func(testing.TB)
	happen          func(*deletionScene)
}{
	{"handover", "the leader restarts", natstest.Slow, func(s *deletionScene) {
		s.whileCalling(func() {
			s.Stop(operatorHome)
			time.Sleep(7 * time.Second)
			s.Start(operatorHome)
			time.Sleep(2 * time.Second)
		})
	}},
	{"outage", "the leader crashes", natstest.Slow, func(s *deletionScene) {
		s.whileCalling(func() {
			s.Kill(operatorHome)
			time.Sleep(15 * time.Second)
		})
		s.Start(operatorHome)
	}},
	{"outage", "all servers restart", natstest.Slow, func(s *deletionScene) {
		s.whileCalling(func() {
			for i := range memcluster.Size {
				s.Kill(i)
			}
			time.Sleep(deletionLease + time.Second)
			for i := range memcluster.Size {
				s.Start(i)
			}
			s.AwaitLeaders()
			time.Sleep(3 * time.Second)
		})
	}},
	// The other outages leave it to chance whether a call comes before the first renewal.
	{"outage", "the operator is back first", natstest.Gate, func(s *deletionScene) {
		s.userLink.Sever()
		s.operatorLink.Sever()
		time.Sleep(deletionLease + time.Second)
		s.MoveLeaders(userHome)

		s.operatorLink.Heal()
		s.whileCalling(func() {
			time.Sleep(500 * time.Millisecond)
			s.userLink.Heal()
			time.Sleep(3 * time.Second)
		})
	}},
	{"cut-off leader", "its routes are closed", natstest.Slow, func(s *deletionScene) {
		s.whileCalling(func() {
			s.Isolate(operatorHome)
			s.ResetRoutes()
			time.Sleep(20 * time.Second) // until it has stepped down
		})
		s.Heal()
	}},
	{"healing", shortSplit, natstest.Slow, func(s *deletionScene) {
		s.Isolate(operatorHome)
		s.ResetRoutes()
		s.whileCalling(func() {
			time.Sleep(time.Second)
			s.Heal()
			time.Sleep(4 * time.Second)
		})
	}},
	{"healing", "after a lease", natstest.Gate, func(s *deletionScene) {
		s.Isolate(operatorHome)
		time.Sleep(deletionLease + time.Second) // all leases have expired in its copy of the bucket
		s.whileCalling(func() {
			time.Sleep(4 * time.Second)
			s.Heal()
			time.Sleep(4 * time.Second)
		})
	}},
}

// Each call is repeated throughout each event. It may refuse or fail, but its target must survive.
// The rows of an event share a cluster, because that is most of the cost.
func TestDeletionsRefuseWhatIsInUse(t *testing.T) {
	natstest.Gate(t)
	for _, event := range deletionEvents {
		t.Run(event.column+"/"+event.variant, func(t *testing.T) {
			event.mark(t)
			startSignalHandling()
			natstest.FakeTime(t, func(t *testing.T) {
				s := newDeletionScene(t)
				for _, row := range deletionRows {
					if !slices.Contains(row.except, event.column) && !slices.Contains(row.except, event.variant) {
						s.addTarget(row)
					}
				}
				time.Sleep(2 * time.Second) // a new mailbox does not count a change of its leader
				s.MoveLeaders(operatorHome)
				time.Sleep(time.Second)
				s.checkRefusals()

				event.happen(s)

				s.AwaitLeaders()
				s.checkTargets()
			})
		})
	}
}
