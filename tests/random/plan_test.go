package random

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// A feature is a part of the API with its operations.
type feature struct {
	name string
	// operations are what workers do. The first one creates the feature's main object, so every plan
	// with this feature has it.
	operations []operation
	// calls is how many calls a narrow mix makes. It is lower where they take more processor time.
	calls int
	// setUp, if not nil, runs before the nodes join.
	setUp func(*run)
	// serve uses the feature as a healthy service would, until the actor's context or its node ends.
	serve func(*actor)
	// leads is set if only a node that may lead can serve.
	leads bool

	// The remaining fields may be nil, except for converged and advances.

	// faults are those that only this feature has.
	faults []fault
	// firstFaults runs before the episodes of a plan without workers.
	firstFaults func(*run, *dice)
	// keys begin the bucket's keys at whose writes a fault may aim.
	keys []string
	// move asks that the work of p go to other processes, or come back.
	move func(operator *actor, p *process, away bool)

	// offerWork gives the services something to do.
	offerWork func(*actor) error
	// converged reports what has not worked during the last lease. It gets an actor on each node.
	converged func(actors []*actor) error
	// advances is like converged, during a lasting fault. It gets no actor that is cut off. It
	// returns a skippedCheck if the manual promises no progress.
	advances func(actors []*actor) error
	// aroundReturn disturbs the feature's services in the seconds around the return of a server.
	aroundReturn func(*serverReturn, *dice)
	// probe makes calls that must succeed at the first attempt, once all features have converged.
	probe func(actors []*actor) error
	// compareStatus reports how the snapshot differs from what the services on these nodes do.
	compareStatus func(r *run, actors []*actor, snapshot *status.Fabric) error
	// stalled returns the names of the work that status must report after a stoppage.
	stalled func(s *stoppage) []string
}

// An operation ends every object that it creates.
type operation struct {
	name string
	do   func(*actor)
	// nestable operations may also run inside a callback.
	nestable bool
}

func allFeatures() []*feature {
	return []*feature{messaging(), elections(), jobs(), locks(), groups(), consumers()}
}

const wideMixCalls = 120

// A plan is what a seed decides before the run.
type plan struct {
	features   []*feature
	operations []operation // an operation that is listed twice runs twice as often
	faults     []fault
	calls      int // how many calls the workers make together
	// episodes is how often a plan without workers injects a few faults and awaits the recovery.
	episodes int
	stoppage bool // the episodes are followed by a stoppage

	cluster *clusterPlan // nil if the plan has one server
	// lastingFault, if not nil, takes a server away before the episodes, until all work has advanced.
	lastingFault *serverFault

	lease       time.Duration
	tempo       time.Duration // the longest pause of a worker or a callback
	latency     time.Duration // of each round trip
	slowPercent int           // of the delay points
	services    int           // how many nodes serve the features during the faults
	names       int           // how many elections, jobs and locks there are
	jobInterval time.Duration
	roles       bool // only the first host may lead and coordinate

	electionService     bool
	groupMode           balance.Mode
	groupLayout         balance.Layout
	groupPartitions     int
	groupMoveBudget     int
	groupRejoin         time.Duration
	consumerOutput      bool
	consumerPartitioned bool

	// falsifyStatus, if not nil, changes each snapshot. It is for planted bugs.
	falsifyStatus func(*status.Fabric)
	// plantedSend, if not nil, replaces Node.SendMsg. It is for planted bugs too.
	plantedSend sendFunc
}

type sendFunc func(context.Context, *fabric.Node, *fabric.Message) error

// newPlan returns a plan with workers, or one in which only the services run. Consecutive seeds
// take turns, so that a short range has every kind of plan.
func newPlan(seed uint64) plan {
	d := newDice(seed)
	p := basicPlan(d)
	turns := uint64(len(allFeatures()) + 2)
	if turn := int(seed % (2 * turns)); turn < int(turns) {
		p.addWorkers(d, turn)
	} else {
		p.addEpisodes(d, turn-int(turns))
	}
	if runsOnCluster(seed) {
		p.addCluster(d)
	}
	return p
}

func basicPlan(d *dice) plan {
	p := plan{
		lease:               pick(d, 2*time.Second, 2*time.Second, 3*time.Second),
		tempo:               pick(d, 20*time.Millisecond, 200*time.Millisecond, time.Second),
		latency:             pick(d, 0, 0, 100*time.Microsecond, 3*time.Millisecond),
		slowPercent:         pick(d, 2, 5, 15, 30),
		services:            pick(d, 0, 0, 1, 1, 2),
		names:               pick(d, 1, 2, 3),
		jobInterval:         500 * time.Millisecond,
		groupMode:           pick(d, balance.Overlap, balance.StrictIndex, balance.StrictIndex, balance.StrictEpoch),
		groupMoveBudget:     pick(d, 0, 0, -1),
		groupRejoin:         pick(d, 0, 0, 500*time.Millisecond),
		consumerOutput:      d.chance(30),
		consumerPartitioned: d.chance(90), // otherwise there are 64 partitions, which take longer
	}
	if d.chance(70) {
		p.groupPartitions = 6
	} else {
		p.groupLayout = pick(d, balance.Contiguous, balance.Sticky)
	}
	return p
}

// addWorkers chooses a wide mix of many features, or a narrow mix of one. Some bugs need two
// features to meet, and others need many attempts at the same few calls.
func (p *plan) addWorkers(d *dice, turn int) {
	all := allFeatures()
	if turn < len(all) {
		p.features = all[turn : turn+1]
		p.calls = all[turn].calls
	} else {
		p.features = slices.DeleteFunc(all, func(f *feature) bool { return f != all[0] && d.chance(25) })
		p.calls = wideMixCalls
	}

	operationPercent := pick(d, 15, 50, 100)
	for _, f := range p.features {
		p.operations = append(p.operations, f.operations[0], f.operations[0])
		for _, op := range f.operations[1:] {
			if d.chance(operationPercent) {
				p.operations = append(p.operations, op)
			}
		}
	}

	faultPercent := pick(d, 0, 30, 60, 100)
	for _, f := range append(allFaults(), p.featureFaults()...) {
		if d.chance(faultPercent) {
			p.faults = append(p.faults, f)
		}
	}
}

// addEpisodes lets every node serve from the start. No worker moves the work or restarts a call,
// which would repair what a fault has left stuck.
func (p *plan) addEpisodes(d *dice, turn int) {
	switch all := allFeatures(); {
	case turn < len(all):
		p.features = all[turn : turn+1]
	case turn == len(all):
		p.features = []*feature{groups()} // they have the most settings
	default:
		p.features = slices.DeleteFunc(all, func(f *feature) bool { return f != all[0] && d.chance(50) })
	}
	p.episodes = pick(d, 1, 2, 2)
	p.stoppage = d.chance(50) && slices.ContainsFunc(p.features, func(f *feature) bool { return f.stalled != nil })
	p.services = len(pids)
	p.lease = pick(d, 3*time.Second, fabric.DefaultLease)
	p.names = pick(d, 1, 1, 2)
	p.jobInterval = p.lease / 2
	// Only an admin recreates a lost mailbox: the exception to "Work resumes after a fault".
	p.roles = d.chance(25) && !p.hasMailboxes()
	p.electionService = d.chance(50)

	p.consumerPartitioned = true
	p.groupMode = pick(d, balance.Overlap, balance.StrictIndex, balance.StrictIndex, balance.StrictEpoch, balance.StrictEpoch)
	p.groupRejoin = pick(d, 0, 4*p.lease)
	if d.chance(30) {
		p.groupPartitions = 0
	}

	// A few kinds of fault, so that each is likely to be repeated.
	for range 2 + d.below(3) {
		p.faults = append(p.faults, pick(d, pick(d, allFaults(), returnFaults())...))
	}
	for _, f := range p.featureFaults() {
		if d.chance(50) {
			p.faults = append(p.faults, f)
		}
	}
}

func (p plan) featureFaults() (faults []fault) {
	for _, f := range p.features {
		faults = append(faults, f.faults...)
	}
	return faults
}

func (p plan) hasFault(name string) bool {
	return slices.ContainsFunc(p.faults, func(f fault) bool { return f.name == name })
}

func (p plan) hasWorkers() bool { return p.episodes == 0 }

func (p plan) hasMailboxes() bool {
	return slices.ContainsFunc(p.features, func(f *feature) bool { return f.name == "messaging" })
}

func (p plan) String() string {
	var features, operations, faults []string
	for _, f := range p.features {
		features = append(features, f.name)
	}
	for _, op := range p.operations {
		operations = append(operations, op.name)
	}
	for _, f := range p.faults {
		faults = append(faults, f.name)
	}
	return fmt.Sprintf("features %q, operations %q, faults %q, %d episodes, stoppage %t, lease %v, tempo %v, latency %v, "+
		"%d%% slow points, %d services, %d names, roles %t, election service %t, group mode %d, layout %d, %d partitions, "+
		"move budget %d, rejoin %v, consumer output %t, partitioned stream %t, %v, lasting fault %v",
		features, slices.Compact(operations), faults, p.episodes, p.stoppage, p.lease, p.tempo, p.latency,
		p.slowPercent, p.services, p.names, p.roles, p.electionService, p.groupMode, p.groupLayout, p.groupPartitions,
		p.groupMoveBudget, p.groupRejoin, p.consumerOutput, p.consumerPartitioned, p.cluster, p.lastingFault)
}
