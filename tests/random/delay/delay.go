// Package delay stops goroutines at the points that the command withdelays adds to the library.
//
// It adds no synchronization, so it hides nothing from the race detector.
package delay

import (
	"math/rand/v2"
	"runtime"
	"time"
)

// longest limits one delay. It is far below the margin by which a holder stops before its lease
// expires, so delays never excuse two holders.
const longest = 2 * time.Millisecond

// Start sets these before any other goroutine reads them.
var (
	seed        uint64
	slowPercent uint64
)

// Start makes the given percentage of all points slow, chosen by the seed s. A bug that needs one
// goroutine to fall behind stays hidden if all of them are slow.
//
// Call it once, before the library runs.
func Start(s uint64, percent int) {
	seed = s
	slowPercent = uint64(percent)
}

// Point may yield the processor or sleep, if the point with this id is slow. In fake time, even the
// shortest sleep lets all other goroutines run until they block.
func Point(id uint32) {
	var source rand.PCG
	source.Seed(seed, uint64(id))
	hash := source.Uint64()
	if hash%100 >= slowPercent {
		return
	}

	switch rand.N(4) {
	case 0:
	case 1:
		runtime.Gosched()
	default:
		// Points differ in scale, so that one delay can outlast a long series of others.
		limit := longest >> (hash >> 62 * 4)
		time.Sleep(1 + rand.N(limit))
	}
}
