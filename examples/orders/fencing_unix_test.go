//go:build unix

package main

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// The tests of this file run the SQL of docs/fencing.md on PostgreSQL.

const fenceSchema = `
CREATE TABLE IF NOT EXISTS fence (name text PRIMARY KEY, token bigint NOT NULL);
INSERT INTO fence VALUES ('billing', 0) ON CONFLICT DO NOTHING`

func inFencedTransaction(ctx context.Context, pool *pgxpool.Pool, token uint64, work func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		result, err := tx.Exec(ctx, "UPDATE fence SET token = $1 WHERE name = 'billing' AND token <= $1", token)
		if err != nil {
			return err
		}
		if result.RowsAffected() == 0 {
			return errFenced // a later holder has taken over
		}
		return work(tx)
	})
}

func TestFencedTransaction(t *testing.T) {
	markSlow(t)
	db := startPostgres(t)
	db.exec(fenceSchema)
	db.exec("CREATE TABLE invoices (number bigint)")
	addInvoice := func(tx pgx.Tx) error {
		_, err := tx.Exec(t.Context(), "INSERT INTO invoices SELECT count(*) + 1 FROM invoices")
		return err
	}
	const older, newer = 17, 42

	// The next leader waits for an open transaction, and then sees what it has written.
	next := make(chan error, 1)
	check(t, inFencedTransaction(t.Context(), db.pool, older, func(tx pgx.Tx) error {
		err := addInvoice(tx)
		go func() { next <- inFencedTransaction(t.Context(), db.pool, newer, addInvoice) }()
		eventually(t, "the next leader waits", func() bool {
			return db.queryInt("SELECT count(*) FROM pg_locks WHERE NOT granted") > 0
		})
		return err
	}))
	check(t, <-next)

	db.exec(fenceSchema) // a second start keeps the token
	if err := inFencedTransaction(t.Context(), db.pool, older, addInvoice); !errors.Is(err, errFenced) {
		t.Errorf("a late transaction = %v, want %v", err, errFenced)
	}
	check(t, inFencedTransaction(t.Context(), db.pool, newer, addInvoice))
	if got := db.queryInt("SELECT count(DISTINCT number) FROM invoices"); got != 3 {
		t.Errorf("there are %d invoice numbers, want 3", got)
	}
}

func TestScalingUnderAFenceInPostgres(t *testing.T) {
	markSlow(t)
	db := &postgres{pool: startPostgres(t).pool}
	check(t, db.createTable(t.Context()))
	testScaling(t, db)
}
