package random

import (
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/balance"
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
	// converged reports what does not work yet, when the faults have stopped and all nodes serve.
	converged func(actors []*actor) error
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

	lease       time.Duration
	tempo       time.Duration // the longest pause of a worker or a callback
	latency     time.Duration // of each round trip
	slowPercent int           // of the delay points
	services    int           // how many nodes serve the features during the faults
	names       int           // how many elections, jobs and locks there are

	groupMode           balance.Mode
	groupLayout         balance.Layout
	groupPartitions     int
	groupMoveBudget     int
	groupRejoin         time.Duration
	consumerOutput      bool
	consumerPartitioned bool
}

// newPlan returns a wide mix of many features, or a narrow mix of one. Some bugs need two features
// to meet, and others need many attempts at the same few calls.
func newPlan(seed uint64) plan {
	d := newDice(seed)
	p := plan{
		lease:               pick(d, 2*time.Second, 2*time.Second, 3*time.Second),
		tempo:               pick(d, 20*time.Millisecond, 200*time.Millisecond, time.Second),
		latency:             pick(d, 0, 0, 100*time.Microsecond, 3*time.Millisecond),
		slowPercent:         pick(d, 2, 5, 15, 30),
		services:            pick(d, 0, 0, 1, 1, 2),
		names:               pick(d, 1, 2, 3),
		groupMode:           pick(d, balance.Default, balance.StrictIndex, balance.StrictIndex, balance.StrictEpoch),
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

	// Consecutive seeds take turns, so that a short range has every kind of mix.
	all := allFeatures()
	if turn := int(seed % uint64(len(all)+2)); turn < len(all) {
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
	for _, f := range allFaults() {
		if d.chance(faultPercent) {
			p.faults = append(p.faults, f)
		}
	}
	return p
}

func (p plan) hasMailboxes() bool {
	return slices.ContainsFunc(p.features, func(f *feature) bool { return f.name == "messaging" })
}

func (p plan) String() string {
	var operations, faults []string
	for _, op := range p.operations {
		operations = append(operations, op.name)
	}
	for _, f := range p.faults {
		faults = append(faults, f.name)
	}
	return fmt.Sprintf("operations %q, faults %q, lease %v, tempo %v, latency %v, %d%% slow points, %d services, "+
		"%d names, group mode %d, layout %d, %d partitions, move budget %d, rejoin %v, consumer output %t, partitioned stream %t",
		slices.Compact(operations), faults, p.lease, p.tempo, p.latency, p.slowPercent, p.services,
		p.names, p.groupMode, p.groupLayout, p.groupPartitions, p.groupMoveBudget, p.groupRejoin, p.consumerOutput, p.consumerPartitioned)
}
