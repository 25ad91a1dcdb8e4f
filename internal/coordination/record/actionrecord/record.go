// Package actionrecord stores what an operator has done, such as revoking a lock, so that the fabric's history shows
// it. The record grants and changes nothing.
package actionrecord

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	// ttl is the TTL of the record in the bucket. The recorder keeps a copy.
	ttl = time.Hour
	// storeTimeout limits how long [Store] delays the action.
	storeTimeout = 2 * time.Second
	// maxText limits each text of a record, in bytes, so that the record needs no pages, which are not recorded.
	maxText = 512
)

// An Action is a kind of thing that an operator does. Readers ignore actions that they do not know.
type Action string

// RevokeLock means that the holders of the lock Name were asked to release it. Detail lists them.
const RevokeLock Action = "revoke"

// PauseJob and ResumeJob mean that the job Name was paused or resumed. The Detail of a pause has its duration and reason.
const (
	PauseJob  Action = "pause"
	ResumeJob Action = "resume"
)

// CancelJob means that a run of the job Name was canceled between two attempts. Detail is the
// period that this leaves out, if the job covers every period.
const CancelJob Action = "cancel"

// ResetJob means that the job Name was moved to the period that contains the time in Detail.
const ResetJob Action = "reset_job"

// ResetConsumer means that the consumer group Name was moved to the position in Detail.
const ResetConsumer Action = "reset"

// A Record is the last action in a fabric.
type Record struct {
	Key    string `json:"key"`
	Action Action `json:"action"`
	Name   string `json:"name"`             // of the object
	Detail string `json:"detail,omitempty"` // for people
	PID    string `json:"pid,omitempty"`    // of the process that acted
}

// Parse parses the record in e. The error is a [*kv.ForeignError].
func Parse(e kv.Entry) (r Record, err error) {
	if json.Unmarshal(e.Value, &r) != nil || r.Key != e.Key || e.Key != bucketkey.Action || r.Action == "" {
		return Record{}, &kv.ForeignError{Key: e.Key}
	}
	return r, nil
}

// Encode returns r as it is stored.
func (r Record) Encode() []byte {
	r.Key, r.Name, r.Detail = bucketkey.Action, shorten(r.Name), shorten(r.Detail)
	value, _ := json.Marshal(r) // cannot fail for strings
	return value
}

func shorten(text string) string {
	if len(text) <= maxText {
		return text
	}
	return strings.ToValidUTF8(text[:maxText], "") + "..."
}

// Store writes r as an action of the session's process, which may be passive. It needs the permissions of a candidate.
// An error only means that the history may lack the action, so log it and go on.
func Store(ctx context.Context, s *lease.Session, r Record) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	r.PID = s.PID()

	// Only a refused write is retried, because a repeated record would be a second event.
	refused := func(err error) bool { return errors.Is(err, kv.ErrRefused) || kv.IsGuardInFlight(err) }
	err := pause.Retry(ctx, refused, func() error {
		last, err := s.Bucket().Get(ctx, bucketkey.Action)
		if err == nil {
			_, err = s.Bucket().Put(ctx, kv.Write{Key: bucketkey.Action, Value: r.Encode(), GuardRev: last.Rev, TTL: ttl})
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("record the action in the history: %w", err)
	}
	return nil
}
