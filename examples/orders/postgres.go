package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// The column token belongs to the order's lock. Another lock or an election would need a column of its own.
const schema = `
CREATE TABLE IF NOT EXISTS orders (
	id       bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
	state    text NOT NULL,
	items    bigint NOT NULL,
	payments jsonb NOT NULL,
	pay_by   timestamptz NOT NULL,
	token    bigint NOT NULL DEFAULT 0
);
CREATE INDEX IF NOT EXISTS open_orders ON orders (pay_by) WHERE state = 'open'`

// columns are the fields of an order, in their order.
const columns = "id, state, items, payments, pay_by"

// claimSQL claims and reads an order. From then on, the writes of all earlier holders are refused.
const claimSQL = "UPDATE orders SET token = $1 WHERE id = $2 AND token <= $1 RETURNING " + columns

// writeSQL writes an order, unless a later holder has claimed it.
const writeSQL = "UPDATE orders SET state = $3, items = $4, payments = $5 WHERE id = $2 AND token = $1"

// postgres implements store. Each statement is committed at once, so a replica that is paused holds no row lock.
type postgres struct{ pool *pgxpool.Pool }

// openPostgres connects at once, so that a wrong URL ends the process at start-up.
func openPostgres(ctx context.Context, url string) (*postgres, error) {
	if url == "" {
		return nil, errors.New("set DATABASE_URL, for example to postgres://localhost/shop")
	}
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		return nil, fmt.Errorf("DATABASE_URL: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	if err := pool.Ping(ctx); err != nil {
		pool.Close()
		return nil, fmt.Errorf("connect to DATABASE_URL: %w", err)
	}
	return &postgres{pool}, nil
}

func (p *postgres) close() { p.pool.Close() }

func (p *postgres) createTable(ctx context.Context) error {
	if _, err := p.pool.Exec(ctx, schema); err != nil {
		return fmt.Errorf("create the table: %w", err)
	}
	return nil
}

func (p *postgres) create(ctx context.Context, o order) (id int64, err error) {
	err = p.pool.QueryRow(ctx, "INSERT INTO orders (state, items, payments, pay_by) VALUES ($1, $2, $3, $4) RETURNING id",
		o.State, o.Items, o.Payments, o.PayBy).Scan(&id)
	return id, err
}

func (p *postgres) read(ctx context.Context, id int64) (order, error) {
	return p.queryOrder(ctx, "SELECT "+columns+" FROM orders WHERE id = $1", id)
}

// claim stores the token in the same statement that reads the order. With a plain SELECT, the previous holder's late
// write could arrive between this holder's read and write, and would be accepted and then overwritten.
func (p *postgres) claim(ctx context.Context, id int64, token uint64) (order, error) {
	o, err := p.queryOrder(ctx, claimSQL, token, id)
	if !errors.Is(err, errNotFound) {
		return o, err
	}
	if _, err := p.read(ctx, id); err != nil {
		return order{}, err
	}
	return order{}, errFenced // the order exists, so its token is higher
}

func (p *postgres) write(ctx context.Context, o order, token uint64) error {
	result, err := p.pool.Exec(ctx, writeSQL, token, o.ID, o.State, o.Items, o.Payments)
	if err == nil && result.RowsAffected() == 0 {
		return errFenced
	}
	return err
}

func (p *postgres) overdue(ctx context.Context, now time.Time) ([]int64, error) {
	rows, err := p.pool.Query(ctx, "SELECT id FROM orders WHERE state = 'open' AND pay_by < $1 ORDER BY pay_by", now)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[int64])
}

// queryOrder runs a statement that returns the columns of at most one order.
func (p *postgres) queryOrder(ctx context.Context, sql string, args ...any) (order, error) {
	var o order
	err := p.pool.QueryRow(ctx, sql, args...).Scan(&o.ID, &o.State, &o.Items, &o.Payments, &o.PayBy)
	if errors.Is(err, pgx.ErrNoRows) {
		return order{}, errNotFound
	}
	return o, err
}
