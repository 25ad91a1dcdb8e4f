package election_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A strange context is not one of package context, so contexts that are made from it end a little later than it does.
type strange struct{ context.Context }

func (strange) Value(any) any { return nil }

// An ending schedule ends a context when it is asked.
type ending struct {
	every
	end func()
}

func (s ending) Next(t time.Time) time.Time {
	s.end()
	return s.every.Next(t)
}

// The context ends just when Each finds that nothing is due. Each returns the cause.
func TestEachReturnsWhyItEnds(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		yearly, e := every(365*24*time.Hour), of(t, join(t, s, "a"), 0)
		term := campaign(t, e)
		if _, due, err := term.BeginNext(t.Context(), yearly); due || err != nil {
			t.Fatalf("BeginNext = %t, %v", due, err)
		}
		resign(t, term)
		for range 10 {
			ctx, cancel := context.WithCancel(t.Context())
			if err := e.Each(strange{ctx}, ending{yearly, cancel}, nil); !errors.Is(err, context.Canceled) {
				t.Fatalf("Each = %v, want the cause of its context", err)
			}
		}
	})
}

// Somebody writes over a record of a schedule. Each goes on when the record is removed, and costs no terms meanwhile.
func TestEachOutlivesAForeignRecord(t *testing.T) {
	for _, key := range []string{"e.x.fabric_runs", "c.e.x"} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			time.Sleep(time.Second) // past midnight
			js := natstest.JetStream(t, s.Connect())
			ctx := within(t, 5*time.Minute+time.Second)
			e := of(t, join(t, s, "a"), 0)
			kv := natstest.Must(js.KeyValue(t.Context(), "fab_c_production"))(t)
			time.AfterFunc(30*time.Second, func() {
				if _, err := kv.PutString(t.Context(), key, "mine"); err != nil {
					t.Error(err)
				}
			})
			time.AfterFunc(150*time.Second, func() {
				if err := kv.Delete(t.Context(), key); err != nil {
					t.Error(err)
				}
			})
			var terms []uint64
			err := e.Each(ctx, every(time.Minute), func(_ context.Context, term *election.Term, _ time.Time) error {
				terms = append(terms, term.Number())
				return nil
			})
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: Each = %v, want to end with its context", key, err)
			}
			if len(terms) < 3 || terms[len(terms)-1] > 6 {
				t.Errorf("%s: the jobs of five minutes were done in terms %v", key, terms)
			}
		})
	}
}

// The job gives its term up and returns an error of another node. That does not end the schedule.
func TestEachGoesOnAfterAnyErrorOfItsJob(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx := within(t, 90*time.Second)
		jobs := 0
		err := of(t, join(t, s, "a"), 0).Each(ctx, every(time.Minute), func(ctx context.Context, term *election.Term, _ time.Time) error {
			jobs++
			err := term.Resign(ctx)
			<-ctx.Done()
			return errors.Join(fabric.ErrNotCandidate, err)
		})
		if !errors.Is(err, context.DeadlineExceeded) || jobs != election.MaxAttempts {
			t.Errorf("Each = %v after %d jobs", err, jobs)
		}
	})
}
