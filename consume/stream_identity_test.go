package consume

import (
	"encoding/json"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// backupAndRestore takes a snapshot of a stream, deletes the stream and restores it, as "nats stream backup" and
// "nats stream restore" do.
func (b *fixture) backupAndRestore(name string) {
	b.t.Helper()
	nc := b.js.Conn()
	before := natstest.Stream(b.t, b.js, name).CachedInfo().Created
	sub := natstest.Must(nc.SubscribeSync(nats.NewInbox()))(b.t)
	var snapshot struct {
		Config json.RawMessage `json:"config"`
		State  json.RawMessage `json:"state"`
	}
	options := fmt.Appendf(nil, `{"deliver_subject":%q,"no_consumers":true}`, sub.Subject)
	reply := natstest.Must(requestAPI(nc, "$JS.API.STREAM.SNAPSHOT."+name, options))(b.t)
	natstest.Check(b.t, json.Unmarshal(reply, &snapshot))
	var chunks [][]byte // the last one is empty
	for len(chunks) == 0 || len(chunks[len(chunks)-1]) > 0 {
		m := natstest.Must(sub.NextMsg(time.Minute))(b.t)
		if m.Reply != "" {
			natstest.Check(b.t, m.Respond(nil))
		}
		chunks = append(chunks, m.Data)
	}
	natstest.DeleteStream(b.t, b.js, name)
	time.Sleep(time.Second)

	// nats-server renames a directory that it may still have open, which Windows refuses.
	config := natstest.Must(json.Marshal(snapshot))(b.t)
	err := restoreStream(nc, name, config, chunks)
	for try := 0; err != nil && runtime.GOOS == "windows" && try < 10; try++ {
		_ = b.js.DeleteStream(b.t.Context(), name) // if the failed restore has left it
		time.Sleep(time.Second)
		err = restoreStream(nc, name, config, chunks)
	}
	natstest.Check(b.t, err)

	if natstest.Stream(b.t, b.js, name).CachedInfo().Created.Equal(before) {
		b.t.Fatal("the restored stream has its old creation time, so the test shows nothing")
	}
}

func restoreStream(nc *nats.Conn, name string, config []byte, chunks [][]byte) error {
	reply, err := requestAPI(nc, "$JS.API.STREAM.RESTORE."+name, config)
	if err != nil {
		return err
	}
	var restore struct {
		Subject string `json:"deliver_subject"`
	}
	if err := json.Unmarshal(reply, &restore); err != nil {
		return err
	}

	for _, chunk := range chunks {
		if _, err := requestAPI(nc, restore.Subject, chunk); err != nil {
			return err
		}
	}
	return nil
}

// requestAPI returns the reply of JetStream, or the error in it.
func requestAPI(nc *nats.Conn, subject string, data []byte) ([]byte, error) {
	reply, err := nc.Request(subject, data, time.Minute)
	if err != nil {
		return nil, err
	}
	var status struct{ Error *jetstream.APIError }
	if json.Unmarshal(reply.Data, &status) == nil && status.Error != nil {
		return nil, fmt.Errorf("%s: %w", subject, status.Error)
	}
	return reply.Data, nil
}

// A restored stream has a new creation time, but the same messages. The group continues where it was.
func TestStreamRestored(t *testing.T) {
	natstest.Long(t)
	for _, tt := range []struct {
		name, form          string
		running, lastIsGone bool
	}{
		{"stopped member", "without output", false, false},
		{"running member with output", "atomic", true, false},
		{"newest message deleted", "atomic", false, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				cfg, bill := b.billing(tt.form)
				a := b.join("a", cfg, bill)
				for range 2 { // the second restore finds records that were written after the first
					b.publish(20, 7)
					b.awaitAll(cfg)
					time.Sleep(2 * DefaultSaveEvery)
					if !tt.running {
						a.stop()
					}
					if tt.lastIsGone {
						natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").DeleteMsg(t.Context(), uint64(b.sent)))
					}
					b.backupAndRestore("ORDERS")
					if lag := natstest.Must(ReadLag(t.Context(), b.node(fmt.Sprint("x", b.sent)), Config{Group: "g"}))(t); lag.Behind != 0 {
						t.Errorf("ReadLag counts %d messages after the restore, want 0", lag.Behind)
					}
					if !tt.running {
						a = b.join("a", cfg, bill)
					}
				}
				b.publish(20, 7)
				b.awaitAll(cfg)
			})
		})
	}
}

// A group that began at the end of the stream does not go back to its beginning after a restore.
func TestStreamRestoredBeforeFirstMessage(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(10, 7)
		a := b.join("a", Config{Start: Start{New: true}}, nil)
		time.Sleep(2 * DefaultSaveEvery)
		a.stop()
		b.backupAndRestore("ORDERS")
		b.publish(5, 7)
		a = b.join("a", Config{}, nil)
		time.Sleep(5 * time.Second)
		if got := a.Stats().Handled; got != 5 {
			t.Errorf("%d messages are handled, want the 5 new ones", got)
		}
	})
}

// A stream that was recreated is read from its beginning, also if it was restored afterwards.
func TestStreamRecreatedAndRestored(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(10, 7)
		a := b.join("a", Config{}, nil)
		b.await(10)
		a.stop()
		natstest.DeleteStream(t, b.js, "ORDERS")
		b.create()
		b.publish(20, 7)
		b.backupAndRestore("ORDERS")
		b.join("a", Config{}, nil)
		b.await(30)
	})
}
