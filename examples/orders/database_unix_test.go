//go:build unix

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
)

// A testDatabase is a PostgreSQL server that runs for one test.
type testDatabase struct {
	t    *testing.T
	url  string
	pool *pgxpool.Pool
}

// startPostgres starts a server on a free port of the loopback interface. It skips the test if PostgreSQL is missing.
func startPostgres(t *testing.T) *testDatabase {
	bin := findPostgres(t)
	dir, err := os.MkdirTemp("", "orders-postgres-") // only its owner can enter the parent of t.TempDir
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	password, passwordFile := rand.Text(), filepath.Join(dir, "password")
	check(t, os.WriteFile(passwordFile, []byte(password), 0o600))
	owner := unprivilegedUser(t)
	if owner != nil {
		check(t, os.Chown(dir, int(owner.Uid), int(owner.Gid)))
		check(t, os.Chown(passwordFile, int(owner.Uid), int(owner.Gid)))
	}
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(bin, name), append(args, "-D", filepath.Join(dir, "data"))...)
		cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: owner}
		cmd.Env = append(os.Environ(), "HOME="+dir)
		return cmd
	}

	initdb := command("initdb", "--no-sync", "--no-locale", "--username=shop", "--auth=scram-sha-256", "--pwfile="+passwordFile)
	if out, err := initdb.CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, out)
	}
	port := freePort(t)
	server := command("postgres", "-h", "127.0.0.1", "-p", port, "-c", "unix_socket_directories=", "-c", "fsync=off")
	server.Stderr = t.Output()
	check(t, server.Start())
	t.Cleanup(func() {
		server.Process.Signal(syscall.SIGINT) // a fast shutdown, which ends the open sessions
		server.Wait()
	})

	db := &testDatabase{t: t, url: fmt.Sprintf("postgres://shop:%s@127.0.0.1:%s/postgres?sslmode=disable", password, port)}
	db.pool, err = pgxpool.New(context.Background(), db.url)
	check(t, err)
	t.Cleanup(db.pool.Close)
	eventually(t, "PostgreSQL accepts connections", func() bool { return db.pool.Ping(t.Context()) == nil })
	return db
}

// findPostgres returns the directory with initdb and postgres. Debian does not put it into PATH.
func findPostgres(t *testing.T) string {
	if path, err := exec.LookPath("initdb"); err == nil {
		return filepath.Dir(path)
	}
	paths, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(paths) == 0 {
		t.Skip("PostgreSQL is missing: install the package postgresql of Debian or conda-forge, or put initdb into PATH")
	}
	return filepath.Dir(paths[len(paths)-1])
}

// unprivilegedUser returns the user nobody if the test runs as root, which PostgreSQL refuses. Otherwise it returns nil.
func unprivilegedUser(t *testing.T) *syscall.Credential {
	if os.Geteuid() != 0 {
		return nil
	}
	nobody, err := user.Lookup("nobody")
	check(t, err)
	uid, err := strconv.Atoi(nobody.Uid)
	check(t, err)
	gid, err := strconv.Atoi(nobody.Gid)
	check(t, err)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
}

func freePort(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer l.Close()
	return strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
}

func (db *testDatabase) exec(sql string, args ...any) {
	db.t.Helper()
	_, err := db.pool.Exec(db.t.Context(), sql, args...)
	check(db.t, err)
}

func (db *testDatabase) queryInt(sql string, args ...any) (n int64) {
	db.t.Helper()
	check(db.t, db.pool.QueryRow(db.t.Context(), sql, args...).Scan(&n))
	return n
}

// addTriggers lets the test observe and delay the writes of the unchanged service.
//
// The first trigger records each increment that the database accepts, even if its replica never learns the result.
// The second makes each write wait for an advisory lock that is named after its replica. It fires before the statement
// looks at any row, so a waiting write behaves like one that is still on the network.
func (db *testDatabase) addTriggers() {
	db.exec(`
CREATE TABLE increments (order_id bigint);
CREATE FUNCTION record_increment() RETURNS trigger LANGUAGE plpgsql AS
	'BEGIN INSERT INTO increments VALUES (NEW.id); RETURN NULL; END';
CREATE TRIGGER record_increment AFTER UPDATE OF items ON orders FOR EACH ROW
	WHEN (NEW.state = OLD.state AND NEW.payments = OLD.payments) EXECUTE FUNCTION record_increment();

CREATE FUNCTION delay_write() RETURNS trigger LANGUAGE plpgsql AS
	$$BEGIN PERFORM pg_advisory_xact_lock_shared(hashtext(current_setting('application_name'))); RETURN NULL; END$$;
CREATE TRIGGER delay_write BEFORE UPDATE OF items ON orders FOR EACH STATEMENT EXECUTE FUNCTION delay_write()`)
}

// delayWrites makes the writes of a replica wait. The function that it returns lets them through, and waits until
// the database has executed them.
func (db *testDatabase) delayWrites(pid string) (release func()) {
	const lock = "SELECT pg_advisory_xact_lock(hashtext($1))"
	tx, err := db.pool.Begin(db.t.Context())
	check(db.t, err)
	db.t.Cleanup(func() { tx.Rollback(context.Background()) })
	_, err = tx.Exec(db.t.Context(), lock, pid)
	check(db.t, err)
	return func() {
		check(db.t, tx.Commit(db.t.Context()))
		db.exec(lock, pid) // queues behind the delayed writes
	}
}

// awaitDelayedWrite waits until a replica has read an order and sent its write, so that it holds the order's lock.
func (db *testDatabase) awaitDelayedWrite(pid string) {
	eventually(db.t, "a write of "+pid+" is waiting", func() bool {
		return db.queryInt("SELECT count(*) FROM pg_stat_activity WHERE application_name = $1 AND wait_event = 'advisory'", pid) > 0
	})
}

// lostIncrements returns how many of the increments that the database has accepted are missing from the orders.
func (db *testDatabase) lostIncrements() int64 {
	return db.queryInt("SELECT (SELECT count(*) FROM increments) - (SELECT sum(items - 1)::bigint FROM orders)")
}
