package fabric

import (
	"sync/atomic"
	"time"
)

// A latencyEstimate tracks how long the program takes to handle a message whose sender waits: the
// moving average and the mean deviation, in ns. Concurrent updates may lose a sample, which is
// harmless.
type latencyEstimate struct {
	mean, deviation atomic.Int64
}

func (e *latencyEstimate) average() time.Duration { return time.Duration(e.mean.Load()) }

// upperBound returns a duration that is enough for nearly every message.
func (e *latencyEstimate) upperBound() time.Duration {
	return time.Duration(e.mean.Load() + 2*e.deviation.Load())
}

// record adds a sample. Outliers are capped, because one very slow message says little about the
// others.
func (e *latencyEstimate) record(took time.Duration) {
	mean := e.mean.Load()
	off := int64(min(took, max(2*e.upperBound(), time.Millisecond))) - mean
	e.mean.Store(mean + off/8)
	e.deviation.Store(e.deviation.Load() + (max(off, -off)-e.deviation.Load())/4)
}
