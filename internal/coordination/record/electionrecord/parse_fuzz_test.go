package electionrecord

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A damaged record neither speaks for another process, nor pauses a job, nor delays a preemption
// for longer than the limit.
func FuzzRecords(f *testing.F) {
	f.Add([]byte(`{"key":"n.a.job.backup","pid":"a","job":"backup","inc":1}`))
	f.Add([]byte(`{"since":"2026-01-01T00:00:00Z","until":"2026-01-03T00:00:00Z"}`))
	f.Add([]byte(`{"priority":1,"at":"2026-01-02T12:00:00Z","short_terms":-1}`))
	f.Add([]byte(`{"priority":1,"at":"2026-01-02T12:00:00Z","short_terms":2000000000}`))
	f.Add([]byte(`{"not_before":"9999-01-01T00:00:00Z","steps":{"a":{"result":1}},"notes":{"":null}}`))
	f.Add([]byte(`2026-01-02T12:00:00.5+01:00`))
	f.Fuzz(func(t *testing.T, value []byte) {
		now := time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

		r, ok := ParseFollower(kv.Entry{Key: bucketkey.JobFollower("a", "backup"), Value: value})
		if ok && (r.PID != "a" || r.Job != "backup") {
			t.Errorf("%s is accepted as the record of a for backup", value)
		}

		key := bucketkey.ElectionValue("backup", PauseValue)
		wrapped, _ := json.Marshal(lease.EntryRecord{Key: key, Token: 1, Data: value})
		if p, err := ParsePause(kv.Entry{Key: key, Value: wrapped}); err != nil && p.ActiveAt(now) {
			t.Errorf("%s is refused, but pauses the job", value)
		}

		if p, ok := ParsePreemption(value); ok {
			if got := p.Assess(PreemptedLeader{Since: now}, now).NotBefore.Sub(now); got > maxPreemptionDelay {
				t.Errorf("%s delays a preemption by %v, want at most %v", value, got, maxPreemptionDelay)
			}
		}

		if p, err := ParseProgress(value); err == nil && !p.Empty() && !json.Valid(value) {
			t.Errorf("the damaged progress %s has steps or checkpoints", value)
		}

		if began, err := ParseStartRequest(value); err == nil {
			if got, _ := ParseStartRequest(StartRequest(began)); !got.Equal(began) {
				t.Errorf("the request %s is repeated as %v, want %v", value, got, began)
			}
		}
	})
}

// The name of a slot or a limit has a number within the limit, and is read the same way once it has
// been built again.
func FuzzSlotNames(f *testing.F) {
	for _, text := range []string{"x_seat_1", "x_seat_2_seat_100", "x_seat_-1", "x/3", "x/101", "x_call_0123456789ab"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if name, number, ok := ParseSlot(text); ok {
			if gotName, got, _ := ParseSlot(SlotElection(name, number)); gotName != name || got != number {
				t.Errorf("%q is built again as slot %d of %s, want %d of %s", text, got, gotName, number, name)
			}
		}
		if _, atMost, ok := ParseLimitMeta(map[string]string{limitKey: text}); ok && (atMost < 1 || atMost > MaxSlots) {
			t.Errorf("%q has %d slots, want 1 to %d", text, atMost, MaxSlots)
		}
		if name, ok := ParseLimitCallerPID(text); ok && name == "" {
			t.Errorf("%q is accepted as the caller of a limit without a name", text)
		}
	})
}
