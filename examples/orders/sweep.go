package main

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/natsfabric/natsfabric/election"
)

// sweep expires the orders that were not paid in time. If it fails, Each logs and records the error, and the next
// sweep finds the remaining orders.
//
// It changes each order under that order's lock, and does not use the token of its term. That token is lower than
// those of all locks taken since the term began, so the store would refuse it.
func (s *service) sweep(ctx context.Context, _ *election.Term, _ time.Time) error {
	query, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	ids, err := s.db.overdue(query, time.Now())
	if err != nil {
		return err
	}
	for _, id := range ids {
		if ctx.Err() != nil { // out of time in a shutdown: another replica resumes the sweep
			return context.Cause(ctx)
		}
		_, err := s.change(ctx, id, (*order).expire)
		switch {
		case err == nil:
			slog.Info("order has expired", "order", id)
		case !errors.Is(err, errNotOpen): // errNotOpen means that it was paid just now
			return err
		}
	}
	return nil
}
