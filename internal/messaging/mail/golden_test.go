package mail

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestGoldenStreamSettings checks that releases agree on the settings of the mail streams and of a mailbox.
func TestGoldenStreamSettings(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/mail.txt")
	o := &Store{cfg: Config{
		Name: "fab_c1_test", Mail: "fab.c1.test.d.*.*", Dead: "fab.c1.test.dead.*.*", Quota: 1000, Bytes: 1 << 30, Age: 24 * time.Hour,
	}}
	dead := o.deadConfig()
	dead.MaxAge = 30 * 24 * time.Hour // as in the sample; no release checks an age limit
	for name, now := range map[string]jetstream.StreamConfig{"mail": o.mailConfig(), "dead-letters": dead} {
		now.FirstSeq = 1
		settings := natstest.Must(json.Marshal(now))(t)
		var old jetstream.StreamConfig
		natstest.Check(t, json.Unmarshal(g.JSON(name, settings), &old))
		if err := checkStream(now, old); err != nil {
			t.Errorf("the stream of level 1 is refused: %v", err)
		}
	}

	b := Box{PID: "a", Subjects: "fab.c1.test.d.a.*", AckWait: 5 * time.Second, InFlight: 256, Idle: 7 * 24 * time.Hour}
	settings := natstest.Must(json.Marshal(b.config()))(t)
	g.JSON("mailbox", settings)
}

// TestGoldenAttempts holds what a receiver tells its successors and package status.
func TestGoldenAttempts(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/mail.txt")
	entry := attemptEntry{N: 1, At: 2, Attempts: 3, Running: true}
	written := natstest.Must(json.Marshal(attemptRecord{Key: "n.b.mail", BySeq: map[uint64]attemptEntry{5: entry}}))(t)
	var old attemptRecord
	natstest.Check(t, json.Unmarshal(g.JSON("attempts", written), &old))
	if got := old.BySeq[5]; !reflect.DeepEqual(got, entry) {
		t.Errorf("the entry is read as %+v, want %+v", got, entry)
	}

	want := wire.Vitals{MailBlocked: true, MailFetched: 256}
	if got, ok := wire.ParseVitals(g.Bytes("vitals", want.Append(nil))); !ok || got != want {
		t.Errorf("vitals are read as %+v, %v, want %+v", got, ok, want)
	}
}

// Release 0.10.0 stores at most 61 attempts for a message of a batch. It must find the same fields
// in an entry with more, and so read 61. Its own entries must be read as before.
func TestGoldenManyAttempts(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/mail_batch.txt")
	attempts := []int{0, 1, 61, 62, 65, 100_000}
	entry := batchEntry(7, len(attempts), func(i int) (int, bool) { return attempts[i], false }, time.Unix(0, 2))
	written := natstest.Must(json.Marshal(entry))(t)

	var current, old attemptEntry
	natstest.Check(t, json.Unmarshal(written, &current))
	natstest.Check(t, json.Unmarshal(g.JSON("many-attempts", written), &old))
	for i, want := range attempts {
		if got, _ := current.attemptsOf(i); got != want {
			t.Errorf("message %d of %s has %d attempts, want %d", i, written, got, want)
		}
		if got, _ := old.attemptsOf(i); got != min(want, 61) {
			t.Errorf("message %d of the entry of 0.10.0 has %d attempts, want %d", i, got, min(want, 61))
		}
	}
}
