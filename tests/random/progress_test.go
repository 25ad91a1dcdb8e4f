package random

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// recoveryLeases is the bound of the guarantee: after that many leases without a fault, all work
// has had an effect again. Some timers do not depend on the lease, so a shorter lease than the
// default counts as the default.
const recoveryLeases = 8

func (r *run) recoveryTimeout() time.Duration {
	return recoveryLeases * max(r.lease, fabric.DefaultLease)
}

// An effectLedger records which work has had an effect, such as a stored checkpoint, since it was
// last cleared.
type effectLedger struct{ processes sync.Map }

func (l *effectLedger) clear() { l.processes.Clear() }

// lastBy returns the process in which the work has had its last effect, or nil.
func (l *effectLedger) lastBy(work string) *process {
	value, _ := l.processes.Load(work)
	p, _ := value.(*process)
	return p
}

// recordEffect records the outcome of one unit of a service's work, and returns it.
func (a *actor) recordEffect(work string, err error) error {
	if err != nil {
		a.logf("%s has no effect: %v", work, err)
	} else {
		a.run.effects.processes.Store(work, a.process)
	}
	return err
}

// awaitNextUnit paces a service, so that its work has an effect in every lease.
func (a *actor) awaitNextUnit(ctx context.Context) bool {
	return sleep(ctx, a.between(a.run.lease/2, a.run.lease*3/4))
}

// checkReturn fails if a long-running call of a service has returned although its context is live
// and its node stays. A node that ends by itself cancels that context a moment later.
func (a *actor) checkReturn(what string, err error) {
	if a.patient && sleep(a.ctx, a.run.lease/2) && !a.stopping.Load() {
		failf("early return: %s of %s has returned %v", what, a.label, err)
	}
}

// checkers returns a patient actor on each host.
func (r *run) checkers(d *dice) (actors []*actor) {
	for _, h := range r.hosts {
		actors = append(actors, r.newChecker(h, d))
	}
	return actors
}

func (r *run) newChecker(h *host, d *dice) *actor {
	h.replaceEndedProcess()
	checker := r.newActor(r.t.Context(), h.process(), "checker", d.split())
	checker.patient = true
	return checker
}

func (r *run) offerWork(a *actor) error {
	for _, f := range r.features {
		if f.offerWork == nil {
			continue
		}
		if err := f.offerWork(a); err != nil {
			return fmt.Errorf("no work for %s: %w", f.name, err)
		}
	}
	return nil
}

// awaitRecovery waits for a lease in which all work has an effect, and at whose end status is
// right. It keeps the nodes and the calls that have lived through the faults, because new ones would
// not have what the faults have left behind.
func (r *run) awaitRecovery(d *dice) {
	logf("the faults have stopped")
	began := time.Now()
	r.awaitOfferedWork(d, began)

	var actors []*actor
	for {
		actors = r.checkers(d)
		err := r.checkOneLease(actors)
		if err == nil {
			break
		}
		logf("not recovered: %v", err)
		if time.Since(began)+r.lease > r.recoveryTimeout() {
			failf("%v, %v after the last fault", err, time.Since(began).Round(time.Second))
		}
	}

	for _, f := range r.features {
		if f.probe == nil {
			continue
		}
		if err := f.probe(actors); err != nil {
			failf("failure of %s after the recovery: %v", f.name, err)
		}
	}

	took := time.Since(began)
	if took > r.recoveryTimeout() {
		failf("slow recovery: the last message has arrived %v after the last fault", took)
	}
	logf("recovered after %v", took)
}

// awaitOfferedWork waits for the work that was offered before the faults stopped. New work would
// hide a fault, as the next message of a partition repairs its cursor.
func (r *run) awaitOfferedWork(d *dice, began time.Time) {
	for _, f := range r.features {
		for f.offerWork != nil {
			err := f.converged(r.checkers(d))
			if err == nil {
				break
			}
			if time.Since(began) > r.recoveryTimeout() {
				failf("no progress of %s: %v, %v after the last fault", f.name, err, time.Since(began).Round(time.Second))
			}
			time.Sleep(r.lease / 4)
		}
	}
}

func (r *run) checkOneLease(actors []*actor) error {
	r.effects.clear()
	offerErr := r.offerWork(actors[0])
	time.Sleep(r.lease)
	if offerErr != nil {
		return offerErr
	}

	if err := checkViews(actors); err != nil {
		return fmt.Errorf("no progress of members: %w", err)
	}
	for _, f := range r.features {
		if err := f.converged(actors); err != nil {
			return fmt.Errorf("no progress of %s: %w", f.name, err)
		}
	}
	if err := r.checkStatusOfRunningWork(actors); err != nil {
		return fmt.Errorf("wrong status: %w", err)
	}
	return nil
}

func checkViews(actors []*actor) error {
	for _, a := range actors {
		view := a.node.View()
		for _, peer := range actors {
			if !slices.ContainsFunc(view.Members, func(m fabric.Member) bool { return peer.is(m.PID, m.Incarnation) }) {
				return fmt.Errorf("the view of %s lacks %s", a.name, peer.name)
			}
		}
	}
	return nil
}

// is reports whether p has that PID and, at present, that incarnation.
func (p *process) is(pid fabric.PID, incarnation uint64) bool {
	return p.node.PID() == pid && p.node.Incarnation() == incarnation
}
