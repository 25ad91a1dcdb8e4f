//go:build unix

package contract

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Each variant breaks the contract in one phase of the work, and names the cell of TestCallbackContract that must
// notice it:
//
//	go test ./tests/contract -run CallbackMutants -mutate -v -timeout 30m
func TestCallbackMutants(t *testing.T) {
	mutant := func(name, file, old, changed, cell string) natstest.Mutant {
		return natstest.Mutant{Name: name, File: file, Old: old, New: changed, Suites: []natstest.Suite{{Pkg: "./tests/contract", Run: "TestCallbackContract/" + cell}}}
	}
	const (
		term, stopTerm   = "election/term.go", "		t.scope.Stop(cause)\n"
		share, stopShare = "balance/state.go", "	g.cancelHeld(errLeaseLost) //"
		handler, lost    = "consume/revoke.go", "if lost && q.cancel != nil {"
	)
	natstest.Mutants(t, root, *mutate, []natstest.Mutant{
		mutant("a running leader is only asked to finish", term, stopTerm, "		t.scope.Finish(cause)\n", "lost_while_running/Lead"),
		mutant("a running holder is only asked to finish", "lock/lock.go", "l.scope.Context(), l.scope.Stop", "l.scope.Context(), l.scope.Finish", "lost_while_running/Do"),
		mutant("a running handler is only asked to finish", handler, "q.scope.Stop(ErrLost)", "q.scope.Finish(ErrLost)", "lost_while_running/Handle"),
		mutant("a member of a group is not told to stop", share, stopShare, "	//", "lost_while_running/OnAssign"),

		mutant("a function is not told after a signal", "internal/coordination/work/scope.go", "	defer s.Follow(lease)()\n",
			"	unfollow := s.Follow(lease)\n	context.AfterFunc(ctx, func() { unfollow() })\n", "lost_after_a_signal/Lead"),
		mutant("a handler is not told after a signal", handler, lost, "if lost && q.cancel != nil && c.ctx.Err() == nil {", "lost_after_a_signal/Handle"),
		mutant("a member that is leaving its group is not told", share, stopShare,
			"	if g.state.Load().ended == nil {\n		g.cancelHeld(errLeaseLost)\n	} //", "lost_after_a_signal/OnRevoke"),

		mutant("a leader is not told during a handover", term, stopTerm,
			"		if asked, _ := t.handoverRequest(); !asked {\n			t.scope.Stop(cause)\n		}\n", "lost_during_a_move/Once"),
		mutant("a handler is not told after its partition has moved", handler, lost, "if lost && q.cancel != nil && !q.partition.removed {", "lost_during_a_move/Handle"),
		mutant("a member is not told during a revocation", share, stopShare,
			"	if g.state.Load().held() != \"\" {\n		g.cancelHeld(errLeaseLost)\n	} //", "lost_during_a_move/OnRevoke"),

		mutant("a leader is not told during Drain", "internal/coordination/lease/grant.go", "context.AfterFunc(g.held, func() {", "context.AfterFunc(g.ctx, func() {", "lost_during_Drain/Each"),
		mutant("a handler is not told during Drain", handler, lost, "if lost && q.cancel != nil && !c.drain.Draining() {", "lost_during_Drain/Handle"),
		mutant("a holder is not told during Leave", "lock/lock.go", "		l.scope.Finish(cause)\n", "		l.scope.Finish(cause)\n		stopLease()\n", "lost_during_Leave/Do"),

		mutant("Leave gives a leader no time", "internal/coordination/lease/grant.go", "finish(context.Cause(c.s.leaving))", "g.cancel(context.Cause(c.s.leaving)); finish(nil)", "^Leave$/Lead"),
		mutant("Leave does not stop a term that it does not wait for", "internal/coordination/lease/grant.go", "		g.cancel(context.Cause(g.ctx)) //", "		//", "^Leave$/Campaign"),
		mutant("Drain does not wait", "fabric/drain.go", "err = tp.poll(ctx, tp.draining.work.Finished)", "", "Drain_lets_it_finish/Do"),
	})
}
