package recipes

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// A billing is the system that knows the usage, and sends the invoices.
type billing interface {
	SumUsage(ctx context.Context, from, to time.Time) (cents int, err error)
	Charge(ctx context.Context, key string, cents int) error
}

func sendInvoices(ctx context.Context, e *election.Election, schedule election.Schedule, bills billing) error {
	return e.EachPeriod(ctx, schedule, func(ctx context.Context, term *election.Term, from, to time.Time) error {
		cents, err := election.Step(ctx, term, "sum", func(ctx context.Context) (int, error) {
			return bills.SumUsage(ctx, from, to)
		})
		if err != nil {
			return err
		}
		return bills.Charge(ctx, "invoice-"+to.UTC().Format(time.RFC3339), cents) // an idempotency key
	})
}

// A flakyBilling costs a cent for each second. Its first charge is made, but reports an error.
type flakyBilling struct {
	keys  []string
	cents int
}

func (*flakyBilling) SumUsage(_ context.Context, from, to time.Time) (int, error) {
	return int(to.Sub(from).Seconds()), nil
}

func (b *flakyBilling) Charge(_ context.Context, key string, cents int) error {
	if slices.Contains(b.keys, key) {
		return nil
	}
	b.keys = append(b.keys, key)
	b.cents += cents
	if len(b.keys) == 1 {
		return errors.New("timeout")
	}
	return nil
}

// Each second is charged once, although a charge fails and no host runs for two periods.
func TestInvoicesCoverEverySecond(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		e, err := election.New(fabrictest.New(t).Join("host"), election.Config{Name: "invoices"})
		check(t, err)
		bills := new(flakyBilling)
		runFor := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			if err := sendInvoices(ctx, e, election.Every(10*time.Second), bills); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("sendInvoices = %v, want the context's error", err)
			}
		}

		runFor(15 * time.Second)
		time.Sleep(20 * time.Second)
		runFor(10 * time.Second)

		if bills.cents != 40 {
			t.Errorf("%d cents were charged with the keys %q, want 40", bills.cents, bills.keys)
		}
	})
}
