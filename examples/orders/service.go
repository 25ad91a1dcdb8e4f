package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/lock"
)

// workTimeout limits each unit of work, including its wait for a lock. A shutdown waits for the work in flight, so this
// also limits the shutdown.
const workTimeout = 10 * time.Second

var (
	errNotFound = errors.New("there is no such order")
	errFenced   = errors.New("a later holder of the lock has claimed the order")
)

// A store keeps the orders. It remembers the highest fencing token that has claimed each of them.
type store interface {
	// create stores a new order, and returns its ID.
	create(ctx context.Context, o order) (int64, error)
	// read returns an order, or errNotFound.
	read(ctx context.Context, id int64) (order, error)
	// claim is like read, and makes the store refuse all lower tokens from now on. If a higher token has claimed the
	// order, it returns errFenced.
	claim(ctx context.Context, id int64, token uint64) (order, error)
	// write stores a claimed order. If a higher token has claimed it since, it returns errFenced.
	write(ctx context.Context, o order, token uint64) error
	// overdue returns the IDs of the open orders that should have been paid before now.
	overdue(ctx context.Context, now time.Time) ([]int64, error)
}

type service struct {
	db    store
	locks *lock.Locker
}

// change reads an order, calls edit, and writes the result, all under the order's lock. Every part of the service
// changes orders through it, so the store sees only the tokens of that one lock.
//
// If edit fails, nothing is written. After a timeout or a lost lock, the change may or may not have been written.
//
// The edits of this example would also fit into a database transaction. A lock is worth having when an edit calls
// other systems, such as a warehouse, and should not keep a transaction open meanwhile.
func (s *service) change(ctx context.Context, id int64, edit func(*order) error) (order, error) {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	var o order
	err := s.locks.Do(ctx, fmt.Sprintf("order/%d", id), func(ctx context.Context, held *lock.Lock) (err error) {
		if o, err = s.db.claim(ctx, id, held.Token()); err != nil {
			return err
		}
		if err := edit(&o); err != nil {
			return err
		}
		return s.db.write(ctx, o, held.Token())
	})
	if err != nil {
		return order{}, fmt.Errorf("change order %d: %w", id, err)
	}
	return o, nil
}
