package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// sampledKeys is how many keys of the states a new group looks at. At least half of all keys change
// with the number of partitions.
const sampledKeys = 32

// checkKeysContinue refuses a new group that would give other keys to the states which a former
// group has left. Each state would begin at zero again, beside the old one.
func (gs *groupSetup) checkKeysContinue(ctx context.Context, stream jetstream.StreamConfig) error {
	if !gs.cfg.State {
		return nil
	}
	if exists, err := gs.groupExists(ctx); exists || err != nil {
		return err
	}
	reader := stateReader{streamClient: gs.output.client, progress: gs.cfg.Output.Progress}
	keys, err := reader.sampleKeys(ctx)
	if err != nil || len(keys) == 0 {
		return err
	}
	old, hasForm, err := reader.readKeyForm(ctx)
	if err != nil {
		return err
	}

	// The keys themselves show a transform that renames subjects. They are also all that there is
	// if only 0.23.0 has stored the states.
	canExist := func(key string) bool { return checkKey(key, gs.cfg.KeyToken, storedSubjects(stream)) == nil }
	var why string
	if hasForm {
		why = keyChange(old, gs.keyForm)
	} else if slices.ContainsFunc(keys, func(key string) bool { return hasOutdatedNumber(key, stream) }) {
		why = "their keys have the partition numbers of another transform"
	}
	if why == "" {
		if slices.ContainsFunc(keys, canExist) {
			return nil
		}
		// The whole sample may come from a retired subject, so only all keys justify a refusal.
		if found, err := reader.findKey(ctx, canExist); found || err != nil {
			return err
		}
		why = "no message could have their keys"
	}

	return fmt.Errorf("%w: a former group %s has left states, such as that of %q, which would get other keys, because %s; "+
		`keep the former key and partitioning, or see "States and new keys" in docs/reference/consumer-groups.md; `+
		"to begin at zero instead, delete all states permanently: %s", ErrMismatch, gs.cfg.Group, truncate(keys[0], maxFailureBytes/4), why,
		advice.Target{}.NATS("stream purge %s --subject %s", reader.name, consumerecord.AllStates(reader.progress)))
}

// hasOutdatedNumber reports whether key is a whole subject to which the stream's transform would
// now give another partition number.
func hasOutdatedNumber(key string, stream jetstream.StreamConfig) bool {
	return slices.ContainsFunc(transformedNumbers(stream), func(n consumerecord.PartitionNumber) bool {
		filter := &consumerecord.Filter{PartitionToken: n.Token}
		part := partitionOfMessage(filter, &Message{Subject: key}, n.Partitions)
		return n.Partitions > 0 && hasWrongNumber(numberingsOf(stream, n.Token), key, part, n.Partitions)
	})
}

// sampleKeys returns the sampledKeys oldest keys that have a state. If there may be more, it adds
// the key that has changed last, because the oldest may all come from a retired subject.
func (r stateReader) sampleKeys(ctx context.Context) (keys []string, err error) {
	last, err := r.getMsg(ctx, map[string]any{"last_by_subj": consumerecord.AllStates(r.progress)})
	if err != nil || last.Seq == 0 {
		return nil, err
	}

	isFull, err := r.findKey(ctx, func(key string) bool {
		keys = append(keys, key)
		return len(keys) == sampledKeys
	})
	if !isFull {
		return keys, err
	}

	newest := last.message(0)
	if key, ok := consumerecord.KeyOfState(r.progress, newest.Subject, newest.Header); ok {
		keys = append(keys, key)
	}
	return keys, nil
}

// findKey calls matches with the keys that have a state, the oldest first, until it returns true.
func (r stateReader) findKey(ctx context.Context, matches func(key string) bool) (found bool, err error) {
	errFound := errors.New("a key matches")
	err = r.scan(ctx, jetstream.ConsumerConfig{HeadersOnly: true}, func(key string, m *Message) error {
		if m.Header.Get("Nats-Msg-Size") != "0" && matches(key) {
			return errFound
		}
		return nil
	})
	if errors.Is(err, errFound) {
		return true, nil
	}
	return false, err
}

func (r stateReader) readKeyForm(ctx context.Context) (form consumerecord.KeyForm, found bool, err error) {
	m, err := r.getMsg(ctx, map[string]any{"last_by_subj": consumerecord.KeyFormSubject(r.progress)})
	form, found = consumerecord.ParseKeyForm(m.Data)
	return form, found, err
}

// checkAbsentKey returns a *NameError if a key without a state can never have one.
//
// It asks the KeyForm first, because a reader of states may lack the permission to look at the
// input stream. That record can be outdated, so only the current settings refuse a key.
func (r stateReader) checkAbsentKey(ctx context.Context, key string) (err error) {
	form, hasForm := r.keyForm, r.keyForm.Input != ""
	if !hasForm {
		form, hasForm, err = r.readKeyForm(ctx)
	}
	if err != nil || hasForm && checkKey(key, form.KeyToken, form.Subjects) == nil {
		return err
	}

	e, err := inside.Host(r.node).Session.Bucket().Get(ctx, consumerecord.StartKey(r.group))
	start, ok := consumerecord.ParseStart(e.Value)
	if err != nil || !ok || start.Stream == "" {
		return err
	}
	if err := checkKey(key, start.KeyToken, nil); err != nil || !hasForm {
		return err
	}

	input, err := streamClient{r.node, r.js, start.Stream}.info(ctx)
	if errors.Is(err, errNotPermitted) || errors.Is(err, ErrNoStream) {
		return nil // the key may be right
	}
	if err != nil {
		return err
	}
	return checkKey(key, start.KeyToken, storedSubjects(input.Config))
}
