package consume

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
)

// An outputCursor is a partition's cursor as the output stream stores it.
type outputCursor struct {
	cursor
	Nonce string `json:"nonce"`           // identifies the batch that has stored it
	Group string `json:"group,omitempty"` // empty in cursors of releases up to 0.3.0

	// A delta cursor also has the pending keys of the cursor with the sequence Base, except those with the indexes in Dropped.
	Base    uint64 `json:"base,omitempty"`
	Dropped []int  `json:"dropped,omitempty"`
}

func (oc *outputCommitter) cursorSubject(part int) string {
	return oc.cfg.Output.Progress + "." + strconv.Itoa(part)
}

// lastOutputCursor returns the newest message under Output.Progress, of any partition.
func (oc *outputCommitter) lastOutputCursor(ctx context.Context) (rawMsg, error) {
	return oc.client.getMsg(ctx, map[string]any{"last_by_subj": oc.cfg.Output.Progress + ".*"})
}

// readOutputCursor returns the cursor of a partition in the output stream, and its sequence there. The
// sequence is 0 if there is none.
func (oc *outputCommitter) readOutputCursor(ctx context.Context, part int) (r outputCursor, at uint64, err error) {
	m, err := oc.client.getMsg(ctx, map[string]any{"last_by_subj": oc.cursorSubject(part)})
	if err != nil || m.Seq == 0 {
		return r, 0, err
	}
	parsed, ok := parseCursor(m.Data)
	if !ok || json.Unmarshal(m.Data, &r) != nil || !oc.matchesGroup(parsed) {
		return r, 0, fmt.Errorf("%w: message %d of stream %s is not a cursor of this group; use another Output.Progress", ErrMismatch, m.Seq, oc.cfg.Output.Stream)
	}
	if r.Group != "" && r.Group != oc.cfg.Group {
		return r, 0, oc.errProgressTaken(r.Group)
	}
	r.cursor = parsed
	return r, m.Seq, nil
}
