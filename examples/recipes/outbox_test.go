package recipes

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

func sendOutbox(ctx context.Context, node *fabric.Node, db *database, rows []row) error {
	for _, row := range rows {
		m := &fabric.Message{To: "stock-0", Mode: fabric.Durable, ID: row.id, Data: row.data}
		if err := node.SendMsg(ctx, m); err != nil {
			return err
		}
		if err := db.deleteRow(ctx, row.id); err != nil {
			return err
		}
	}
	return nil
}

type row struct {
	id   uint64
	data []byte
}

// A database stands for the table to which the program's transactions add their messages.
type database struct {
	outbox []row
	down   bool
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
// has the same ID then.
func TestSendOutbox(t *testing.T) {
	for name, tc := range map[string]struct {
		restart bool
		want    []uint64
	}{
		"same process": {false, []uint64{41, 42}},
		"restart":      {true, []uint64{41, 41, 42}},
	} {
		t.Run(name, func(t *testing.T) {
			fabrictest.FakeTime(t, func(t *testing.T) {
				f := fabrictest.New(t)
				db := &database{outbox: []row{{41, []byte("apple")}, {42, []byte("pear")}}, down: true}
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

				stock := f.Join("stock-0", func(cfg *fabric.Config) { cfg.Mailbox.On = true })
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				var got []uint64
				err := stock.Handle(ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
					got = append(got, m.ID)
					return nil, nil
				})
				if !slices.Equal(got, tc.want) {
					t.Errorf("got the IDs %v before %v, want %v", got, err, tc.want)
				}
			})
		})
	}
}
