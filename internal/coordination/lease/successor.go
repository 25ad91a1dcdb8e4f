package lease

import (
	"context"
	"encoding/json"

	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// CheckNoSuccessor keeps a replaced process from overwriting its successor's record under a key
// that contains their PID. old is the value that the caller has read, and is about to replace by
// compare-and-set. The error is [ErrSucceeded] if a later process has taken the PID.
//
// A write has only one guard. [Session.PutAsIncarnation] uses it for the claim of the PID. A record
// that is guarded by its own revision needs this check between the read and the write instead:
// a successor that wrote before the read is found here, and one that writes later makes the
// compare-and-set fail.
//
// The check reads the claim, unless there is no record or its field "inc" names this process.
func (s *Session) CheckNoSuccessor(ctx context.Context, old []byte) error {
	var inc uint64
	if hold := s.lastHold.Load(); hold != nil {
		inc = hold.Incarnation
	}
	var writer struct {
		Inc uint64 `json:"inc"`
	}
	ownRecord := json.Unmarshal(old, &writer) == nil && writer.Inc == inc
	if old == nil || ownRecord {
		return nil
	}

	e, err := s.b.Get(ctx, bucketkey.PIDClaim(s.cfg.PID))
	if err != nil || !isOver(e, inc) {
		return err
	}
	claim, err := ParsePID(e)
	if err != nil {
		return err
	}

	// The end of this incarnation is no reason to refuse, and neither is this process's next one.
	heldByOther := claim.Held() && claim.Proc != s.processID
	endedLater := !claim.Held() && claim.Inc > inc
	if heldByOther || endedLater {
		return ErrSucceeded
	}
	return nil
}
