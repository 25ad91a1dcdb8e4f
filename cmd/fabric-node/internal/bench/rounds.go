package bench

import (
	"context"
	"slices"
	"time"
)

// The two sides of a benchmark alternate in short bursts, because on a busy machine the ratio of two
// figures from the same moment is more reliable than either figure.
const (
	// roundTime is the minimum duration of a round, for both sides together.
	roundTime = 2 * time.Second
	// burstTime is the minimum duration of the faster side's burst, unless the burst already has the
	// maximum number of operations.
	burstTime = 50 * time.Millisecond
	// noisySpread is the quotient of the highest and lowest ratio at which a result is marked as noisy.
	noisySpread = 1.5
)

// A workload performs n operations and checks their results. It returns how long they took, excluding
// setup.
type workload func(ctx context.Context, n int) (time.Duration, error)

// A comparison has plain nats.go and the fabric do the same work.
type comparison struct {
	plain, fabric  workload
	minOps, maxOps int           // operations in one burst
	length         time.Duration // minimum duration of a round
	now            func() time.Time
	bursts         int // bursts of each side so far
}

// A timing is how long the two sides took for the same number of operations.
type timing struct {
	ops           int
	Plain, Fabric time.Duration
}

// ratio is how many times as fast as plain nats.go the fabric was.
func (t timing) ratio() float64 { return float64(t.Plain) / float64(t.Fabric) }

// runBurst has each side perform n operations. The sides alternate in going first.
func (c *comparison) runBurst(ctx context.Context, n int) (p timing, err error) {
	p.ops = n
	c.bursts++
	if c.bursts%2 == 0 {
		if p.Fabric, err = c.fabric(ctx, n); err != nil {
			return p, err
		}
	}
	if p.Plain, err = c.plain(ctx, n); err != nil {
		return p, err
	}
	if c.bursts%2 == 1 {
		p.Fabric, err = c.fabric(ctx, n)
	}
	return p, err
}

// calibrate warms up both sides, and returns the number of operations for a burst.
func (c *comparison) calibrate(ctx context.Context) (int, error) {
	if c.minOps == c.maxOps {
		return c.maxOps, nil
	}
	for n := min(c.maxOps, max(c.minOps, 64)); ; n = min(c.maxOps, 2*n) {
		p, err := c.runBurst(ctx, n)
		if err != nil || n == c.maxOps || min(p.Plain, p.Fabric) >= burstTime {
			return n, err
		}
	}
}

// round runs bursts of n operations until c.length has passed.
func (c *comparison) round(ctx context.Context, n int) (sum timing, err error) {
	for began := c.now(); c.now().Sub(began) < c.length; {
		p, err := c.runBurst(ctx, n)
		if err != nil {
			return sum, err
		}
		sum.ops += p.ops
		sum.Plain += p.Plain
		sum.Fabric += p.Fabric
	}
	return sum, nil
}

// A summary is the result of several rounds.
type summary struct {
	ratio, lowestRatio, highestRatio float64       // ratio is the median
	plain, fabric                    time.Duration // medians for one operation
	noisy                            bool          // the rounds differ too much for the median to say much
}

// summarize returns the result of rounds. There must be at least one.
func summarize(rounds []timing) summary {
	var ratios, plain, fabric []float64
	for _, p := range rounds {
		ratios = append(ratios, p.ratio())
		plain = append(plain, float64(p.Plain)/float64(p.ops))
		fabric = append(fabric, float64(p.Fabric)/float64(p.ops))
	}
	v := summary{
		ratio: median(ratios), lowestRatio: slices.Min(ratios), highestRatio: slices.Max(ratios),
		plain: time.Duration(median(plain)), fabric: time.Duration(median(fabric)),
	}
	v.noisy = v.highestRatio >= noisySpread*v.lowestRatio
	return v
}

// median is the value in the middle, or the mean of the two there.
func median(values []float64) float64 {
	values = slices.Sorted(slices.Values(values))
	middle := len(values) / 2
	if len(values)%2 == 0 {
		return (values[middle-1] + values[middle]) / 2
	}
	return values[middle]
}
