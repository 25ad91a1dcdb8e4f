package consume

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// checkReplay returns an error if a group has states, which a replay from the sequence first could
// not move back. The error advises to delete the states only if the replay computes them all again.
func (progress groupProgress) checkReplay(ctx context.Context, first uint64) error {
	claim := progress.records.States
	if claim.Stream == "" {
		return nil
	}
	client, subjects := streamClient{progress.node, progress.js, claim.Stream}, consumerecord.AllStates(claim.Progress)
	last, err := client.currentMsg(ctx, subjects)
	if errors.Is(err, ErrNoStream) || err == nil && last.Seq == 0 {
		return nil
	}
	if err != nil {
		return err
	}
	oldest, err := client.getMsg(ctx, map[string]any{"seq": 1, "next_by_subj": subjects})
	if err != nil {
		return err
	}

	const (
		refusal     = "the states of the keys cannot move back"
		corrections = "keep the states, and publish messages that correct them"
	)
	var why string
	switch input := progress.stream.State; {
	case input.Msgs < input.LastSeq:
		why = fmt.Sprintf(", and new ones would lack the %d of %d messages that stream %s has deleted; %s",
			input.LastSeq-input.Msgs, input.LastSeq, progress.name, corrections)
	case progress.wasRecreated() || !progress.explains(newStoredState(oldest)):
		why = fmt.Sprintf(", and new ones would lack what was imported, or came from another or an earlier stream than %s; %s", progress.name, corrections)
	case first > 1:
		why = fmt.Sprintf(", and new ones would lack the %d messages before this position; to compute the states again, "+
			"reset to the start of the stream instead (--from start)", first-1)
	default:
		why = fmt.Sprintf("; to compute them again%s, delete them all, and then reset to the start of the stream (--from start): %s",
			progress.replayDeadline(), advice.Target{}.NATS("stream purge %s --subject %s", claim.Stream, subjects))
	}
	return &ConfigError{"Start", refusal + why}
}

// wasRecreated reports whether the input stream has replaced the one with which the group began.
func (progress groupProgress) wasRecreated() bool {
	start := progress.records.Start
	isOther := !start.Created.IsZero() && !start.Created.Equal(progress.stream.Created)
	return isOther && !consumerecord.WasRestored(progress.stream, start.LastAt)
}

// explains reports whether the last change of a state came from a message of the input stream.
func (progress groupProgress) explains(state storedState) bool {
	fromStream := state.stamp.Stream == progress.name && state.stamp.Nanos >= progress.stream.State.FirstTime.UnixNano()
	return fromStream || len(state.data) == 0
}

// replayDeadline returns a clause that says how long the input stream keeps its first message.
func (progress groupProgress) replayDeadline() string {
	info := progress.stream
	if info.Config.MaxAge == 0 {
		return ""
	}
	left := info.Config.MaxAge - info.TimeStamp.Sub(info.State.FirstTime)
	return fmt.Sprintf(" before the stream's first message expires in %v", left.Truncate(time.Second))
}
