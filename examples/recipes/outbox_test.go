package recipes

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

func sendOutbox(ctx context.Context, node *fabric.Node, db *database, rows []row) error {
	for _, row := range rows {
		m := &fabric.Message{
			To: "stock-0", Mode: fabric.Durable, ID: row.id, Data: row.data,
			Header: nats.Header{"Idempotency-Key": {row.uuid}},
		}
		if err := node.SendMsg(ctx, m); err != nil {
			return err
		}
		if err := db.deleteRow(ctx, row.id); err != nil {
			return err
		}
	}
	return nil
}

func (s *stock) handle(ctx context.Context, m *fabric.Message) ([]byte, error) {
	key := m.Header.Get("Idempotency-Key")
	if key == "" {
		return nil, errors.New("the message has no Idempotency-Key")
	}
	return nil, s.reserveOnce(ctx, key, m.Data) // does nothing if the key is already stored
}

// A stock stands for the receiver's database.
type stock struct {
	keys     []string
	reserved []string
}

func (s *stock) reserveOnce(_ context.Context, key string, item []byte) error {
	if !slices.Contains(s.keys, key) {
		s.keys = append(s.keys, key)
		s.reserved = append(s.reserved, string(item))
	}
	return nil
}

type row struct {
	id   uint64
	uuid string
	data []byte
}

// A database stands for the table to which the program's transactions add their messages.
type database struct {
	outbox []row
	down   bool
}

// newDatabase returns a database with a row for each item, numbered from 1.
func newDatabase(items ...string) *database {
	db := &database{}
	for i, item := range items {
		db.outbox = append(db.outbox, row{id: uint64(i + 1), uuid: rand.Text(), data: []byte(item)})
	}
	return db
}

var errDown = errors.New("the database is down")

func (db *database) deleteRow(_ context.Context, id uint64) error {
	if db.down {
		return errDown
	}
	db.outbox = slices.DeleteFunc(slices.Clone(db.outbox), func(r row) bool { return r.id == id })
	return nil
}

// A row is sent, but not deleted. Only after a restart of the sender does it arrive twice, and it
// has the same ID then. A second service uses the same IDs. Each row must take effect once.
func TestSendOutbox(t *testing.T) {
	for name, tc := range map[string]struct {
		restart bool
		want    []uint64
	}{
		"same process": {false, []uint64{1, 2, 1, 2}},
		"restart":      {true, []uint64{1, 1, 2, 1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			fabrictest.FakeTime(t, func(t *testing.T) {
				f := fabrictest.New(t)
				db := newDatabase("apple", "pear")
				db.down = true
				sender := f.Join("web-1")
				if err := sendOutbox(t.Context(), sender, db, db.outbox); !errors.Is(err, errDown) {
					t.Fatalf("sendOutbox = %v, want %v", err, errDown)
				}
				if tc.restart {
					f.Crash("web-1")
					sender = f.Join("web-1")
				}
				db.down = false
				check(t, sendOutbox(t.Context(), sender, db, db.outbox))

				other := newDatabase("apple", "plum")
				check(t, sendOutbox(t.Context(), f.Join("kiosk-1"), other, other.outbox))

				receiver := f.Join("stock-0", func(cfg *fabric.Config) { cfg.Mailbox.On = true })
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				var got []uint64
				var s stock
				err := receiver.Handle(ctx, 1, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
					got = append(got, m.ID)
					return s.handle(ctx, m)
				})
				if !slices.Equal(got, tc.want) {
					t.Errorf("got the IDs %v before %v, want %v", got, err, tc.want)
				}
				if want := []string{"apple", "pear", "apple", "plum"}; !slices.Equal(s.reserved, want) {
					t.Errorf("reserved %v, want %v", s.reserved, want)
				}
			})
		})
	}
}
