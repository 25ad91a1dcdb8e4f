package random

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

func elections() *feature {
	return &feature{
		name:  "elections",
		calls: 160,
		operations: []operation{
			{name: "lead", do: func(a *actor) { lead(a, a.pickName("election")) }},
			{name: "campaign", do: campaign},
			{name: "ask leader", do: askLeader, nestable: true},
			{name: "observe election", do: observeElection, nestable: true},
			{name: "delete election", do: func(a *actor) { deleteElection(a, a.pickName("election")) }},
		},
		serve:         func(a *actor) { a.serveEachName("election", serveElection) },
		leads:         true,
		keys:          []string{"c.e.election", "e.election"},
		move:          moveLeadership,
		converged:     everyElectionHasALeader,
		advances:      everyLeaderStores,
		compareStatus: compareLeaders,
		stalled:       stalledElections,
	}
}

// serveEachName runs the service f for all names of a kind.
func (a *actor) serveEachName(kind string, f func(a *actor, name string)) {
	var functions []func(*actor)
	for _, name := range a.run.allNames(kind) {
		functions = append(functions, func(a *actor) { a.keepServing(func(a *actor) { f(a, name) }) })
	}
	a.concurrently(functions...)
}

func (a *actor) newElection(cfg election.Config) *election.Election {
	e, err := election.New(a.node, cfg)
	if err != nil {
		failf("election.New(%+v): %v", cfg, err)
	}
	return e
}

func (a *actor) candidateConfig(name string) election.Config {
	return election.Config{
		Name: name, Priority: a.below(3), Preempt: a.chance(70), HoldOnSuspend: a.chance(15),
		Grace: pick(a.dice, 0, 0, a.run.lease/10),
	}
}

func (a *actor) holdTerm(ctx context.Context, cfg election.Config, term *election.Term) (release func()) {
	valid := whileHeld(ctx)
	if cfg.HoldOnSuspend {
		valid = term.Valid // its context outlasts the lease
	}
	return a.hold(cfg.Name, term.Token(), valid)
}

func lead(a *actor, name string) {
	cfg := a.candidateConfig(name)
	what := fmt.Sprintf("Election.Lead %s (priority %d, preempt %t)", name, cfg.Priority, cfg.Preempt)
	a.callBlocking(what, func(ctx context.Context, cb *callbacks) error {
		return a.newElection(cfg).Lead(ctx, func(ctx context.Context, term *election.Term) error {
			defer cb.enterWork(a, "the function")()
			stopWork := a.holdTerm(ctx, cfg, term)
			defer stopWork()

			a.mayPanic()
			if a.chance(30) {
				useTerm(a.fork(ctx), term, stopWork)
			}
			return a.behave(ctx)
		})
	})
}

// serveElection stores checkpoints whenever it leads. While the workers run, it lets them lead too.
func serveElection(a *actor, name string) {
	cfg := election.Config{Name: name, Priority: a.below(2), HoldOnSuspend: a.chance(40), Service: a.run.electionService}
	what := fmt.Sprintf("Election.Lead %s (priority %d, hold on suspend %t)", name, cfg.Priority, cfg.HoldOnSuspend)
	yielded := false
	err := a.callBlocking(what, func(ctx context.Context, cb *callbacks) error {
		return a.newElection(cfg).Lead(ctx, func(ctx context.Context, term *election.Term) error {
			defer cb.enterWork(a, "the function")()
			defer a.holdTerm(ctx, cfg, term)()

			yielded = !a.run.workersAreDone()
			if yielded {
				sleep(ctx, a.run.tempo)
				return nil
			}
			for ctx.Err() == nil {
				err := a.recordEffect(name, term.Put(fabric.Held(ctx), "checkpoint", a.newData()))
				if errors.Is(err, election.ErrFenced) {
					return err
				}
				a.awaitNextUnit(ctx)
			}
			return nil
		})
	})
	if !yielded {
		a.checkReturn(what, err)
	}
}

func moveLeadership(operator *actor, p *process, away bool) {
	for _, name := range operator.run.allNames("election") {
		var to fabric.PID
		if !away {
			to = p.node.PID()
		} else if operator.run.holders.holderOf(name) != p {
			continue
		}
		operator.callWithin(operator.moveTimeout(), fmt.Sprintf("Election.AskTransfer %s to %q", name, to), func(ctx context.Context) error {
			return errorOf(operator.newElection(election.Config{Name: name}).AskTransfer(ctx, to))
		})
	}
}

func campaign(a *actor) {
	cfg := a.candidateConfig(a.pickName("election"))
	e := a.newElection(cfg)
	what, acquire := "Election.Campaign ", e.Campaign
	if a.chance(30) {
		what, acquire = "Election.Try ", e.Try
	}
	var term *election.Term
	err := a.call(what+cfg.Name, func(ctx context.Context) (err error) {
		term, err = acquire(ctx)
		return err
	})
	if err != nil {
		return
	}

	stopWork := a.holdTerm(term.Context(), cfg, term)
	a.concurrently(
		func(a *actor) { a.repeat(func() { useTerm(a, term, stopWork) }) },
		func(a *actor) {
			a.pause()
			stopWork()
			a.call("Term.Resign", term.Resign)
		},
	)
	if term.Valid() || whileHeld(term.Context())() {
		failf("holder after the end: the term of %s is valid after Resign", a.label)
	}
}

// useTerm calls stopWork before it ends the term, as Resign and Transfer require.
func useTerm(a *actor, term *election.Term, stopWork func()) {
	a.callOneOf(map[string]func(context.Context) error{
		"Term.Put":     func(ctx context.Context) error { return term.Put(ctx, "key", a.newData()) },
		"Term.Get":     func(ctx context.Context) error { return errorOf(term.Get(ctx, "key")) },
		"Term.Confirm": term.Confirm,
		"Term.Resign": func(ctx context.Context) error {
			stopWork()
			return term.Resign(ctx)
		},
		"Term.Transfer": func(ctx context.Context) error {
			stopWork()
			return errorOf(term.Transfer(ctx, pick(a.dice, "", pick(a.dice, pids...))))
		},
		"Term.Fail": func(context.Context) error {
			term.Fail(errCallback)
			return nil
		},
	})
}

func askLeader(a *actor) {
	e := a.newElection(election.Config{Name: a.pickName("election")})
	to := pick(a.dice, "", pick(a.dice, pids...))
	a.callOneOf(map[string]func(context.Context) error{
		"Election.AskResign":   func(ctx context.Context) error { return errorOf(e.AskResign(ctx)) },
		"Election.AskTransfer": func(ctx context.Context) error { return errorOf(e.AskTransfer(ctx, to)) },
	})
}

func observeElection(a *actor) {
	e := a.newElection(election.Config{Name: a.pickName("election")})
	e.State()
	a.callOneOf(map[string]func(context.Context) error{
		"Election.Leader":  func(ctx context.Context) error { return errorOf(e.Leader(ctx)) },
		"Election.Leaders": func(ctx context.Context) error { return readSome(a, e.Leaders(ctx)) },
		"Election.Waiting": func(ctx context.Context) error { return errorOf(e.Waiting(ctx)) },
		"election.List":    func(ctx context.Context) error { return errorOf(election.List(ctx, a.node)) },
	})
}

func deleteElection(a *actor, name string) {
	a.call("Election.Delete "+name, a.newElection(election.Config{Name: name}).Delete)
}

// everyElectionHasALeader also asks for the queue, which must have the other nodes, and no
// candidate that has withdrawn.
func everyElectionHasALeader(actors []*actor) error {
	r := actors[0].run
	for _, name := range r.allNames("election") {
		holder := r.holders.holderOf(name)
		if holder == nil {
			return fmt.Errorf("nobody leads %s", name)
		}

		if r.effects.lastBy(name) != holder {
			return fmt.Errorf("%s leads %s, but has stored no checkpoint", holder.name, name)
		}

		for _, a := range actors {
			err := a.call("Election.Leader "+name, func(ctx context.Context) error {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				e := a.newElection(election.Config{Name: name})
				if leader, err := e.Leader(ctx); err != nil || leader.PID != holder.node.PID() {
					return fmt.Errorf("%s sees the leader %q of %s, want %s: %v", a.name, leader.PID, name, holder.name, err)
				}
				if waiting, err := e.Waiting(ctx); err != nil || len(waiting) != countCandidates(actors)-1 {
					return fmt.Errorf("%s sees the candidates %v of %s, want all but %s: %v", a.name, waiting, name, holder.name, err)
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func everyLeaderStores(actors []*actor) error {
	r := actors[0].run
	for _, name := range r.allNames("election") {
		if r.effects.lastBy(name) == nil {
			return fmt.Errorf("no leader of %s has stored a checkpoint", name)
		}
	}
	return nil
}

// countCandidates returns on how many nodes the services may lead.
func countCandidates(actors []*actor) (count int) {
	for _, a := range actors {
		if a.mayLead {
			count++
		}
	}
	return count
}

func compareLeaders(r *run, _ []*actor, snapshot *status.Fabric) error {
	for _, name := range r.allNames("election") {
		i := slices.IndexFunc(snapshot.Elections, func(e status.Election) bool { return e.Name == name })
		if i < 0 {
			return fmt.Errorf("it does not list %s", name)
		}

		var want fabric.PID
		if holder := r.holders.holderOf(name); holder != nil {
			want = holder.node.PID()
		}
		if got := snapshot.Elections[i].PID; got != want {
			return fmt.Errorf("it shows the leader %q of %s, want %q", got, name, want)
		}
	}
	return nil
}

// stalledElections leaves out an election that is no service, and whose leader has resigned.
func stalledElections(s *stoppage) []string {
	if s.crashed || s.run.electionService {
		return s.run.allNames("election")
	}
	return nil
}
