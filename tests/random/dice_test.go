package random

import (
	"math"
	"math/rand/v2"
	"sync"
	"time"
)

// dice are a seeded source of random choices that is safe for concurrent use.
type dice struct {
	mu     sync.Mutex
	source *rand.Rand
}

func newDice(seed uint64) *dice { return &dice{source: rand.New(rand.NewPCG(seed, seed))} }

// split returns dice for another goroutine, whose choices do not change those of d.
func (d *dice) split() *dice { return newDice(uint64(d.below(math.MaxInt32))) }

// below returns a number from 0 to n-1.
func (d *dice) below(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.source.IntN(n)
}

func (d *dice) chance(percent int) bool { return d.below(100) < percent }

// between returns a duration in which each order of magnitude is equally likely.
func (d *dice) between(shortest, longest time.Duration) time.Duration {
	const steps = 1 << 20
	exponent := float64(d.below(steps)) / steps
	return time.Duration(float64(shortest) * math.Pow(float64(longest)/float64(shortest), exponent))
}

func pick[T any](d *dice, choices ...T) T { return choices[d.below(len(choices))] }
