package bench

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"
)

// fakeComparison returns a comparison with a fake clock. Its two sides take the given times for one
// operation.
func fakeComparison(most int, plain, fabric time.Duration) (*comparison, *[]string) {
	now, order := time.Unix(0, 0), new([]string)
	work := func(name string, each time.Duration) workload {
		return func(_ context.Context, n int) (time.Duration, error) {
			*order = append(*order, name)
			now = now.Add(time.Duration(n) * each)
			return time.Duration(n) * each, nil
		}
	}
	return &comparison{plain: work("plain", plain), fabric: work("fabric", fabric), maxOps: most, length: roundTime, now: func() time.Time { return now }}, order
}

func TestRound(t *testing.T) {
	d, order := fakeComparison(1<<20, 3*time.Microsecond, time.Microsecond)
	burst, err := d.calibrate(t.Context())
	if err != nil || time.Duration(burst)*time.Microsecond < burstTime || time.Duration(burst/2)*time.Microsecond >= burstTime {
		t.Fatalf("a burst has %d pieces, %v; want the quicker side to take %v", burst, err, burstTime)
	}
	*order = nil
	p, err := d.round(t.Context(), burst)
	if err != nil {
		t.Fatal(err)
	}
	if got := p.Plain + p.Fabric; got < roundTime || got > 2*roundTime {
		t.Errorf("a round took %v, want little more than %v", got, roundTime)
	}
	if math.Abs(p.ratio()-3) > 1e-9 || p.ops%burst != 0 {
		t.Errorf("got %+v with a ratio of %v, want 3", p, p.ratio())
	}
	for i := 2; i < len(*order); i += 2 {
		if (*order)[i] != (*order)[i-1] {
			t.Fatalf("the order is %v; the side that begins should change", *order)
		}
	}
}

// Work that takes longer than a round is done once in it.
func TestRoundOfLongWork(t *testing.T) {
	d, order := fakeComparison(1, 2*roundTime, roundTime)
	burst, err := d.calibrate(t.Context())
	if burst != 1 || err != nil {
		t.Fatalf("a burst has %d pieces, %v", burst, err)
	}
	*order = nil
	if p, err := d.round(t.Context(), burst); err != nil || p != (timing{1, 2 * roundTime, roundTime}) || len(*order) != 2 {
		t.Errorf("got %+v, %v", p, err)
	}
}

func TestRoundFails(t *testing.T) {
	d, _ := fakeComparison(1, time.Second, time.Second)
	failed := errors.New("lost")
	d.fabric = func(context.Context, int) (time.Duration, error) { return 0, failed }
	if _, err := d.calibrate(t.Context()); !errors.Is(err, failed) {
		t.Errorf("calibrate: %v", err)
	}
	if _, err := d.round(t.Context(), 1); !errors.Is(err, failed) {
		t.Errorf("round: %v", err)
	}
}

func TestRoundsVerdict(t *testing.T) {
	of := func(ratios ...float64) (rounds []timing) {
		for _, r := range ratios {
			rounds = append(rounds, timing{10, time.Duration(r * 1e6), 1e6})
		}
		return rounds
	}
	for _, tt := range []struct {
		name   string
		rounds []timing
		want   summary
	}{
		{"one", of(2), summary{2, 2, 2, 200_000, 100_000, false}},
		{"odd", of(3, 2.5, 2.2), summary{2.5, 2.2, 3, 250_000, 100_000, false}},
		{"even", of(2, 1.5, 1, 1.25), summary{1.375, 1, 2, 137_500, 100_000, true}},
		{"differ by half", of(1.5, 1), summary{1.25, 1, 1.5, 125_000, 100_000, true}},
		{"by less", of(1.49, 1), summary{1.245, 1, 1.49, 124_500, 100_000, false}},
	} {
		got := summarize(tt.rounds)
		if got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}
