package balance

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// A checkpoint says how far the work of one partition has come, so another partition that resumed
// from it would omit items. Task.Put therefore labels the value's record with its partition, and a
// task refuses a value with another partition's label. Task.Get checks every value that it reads,
// so no task gets a wrong one. The check of Task.Put only reports the mistake sooner.

// label returns the label of the task's values: "3/64" for partition 3 of 64, and "eu-3/64" with
// PerZone. It returns "" if the tasks share their keys.
func (t *Task) label() string {
	if t.group.cfg.SharedKeys {
		return ""
	}
	return t.group.cfg.indexName(t.index) + "/" + strconv.Itoa(t.total)
}

// checkPartitioned refuses key if the task's items change with the total.
func (t *Task) checkPartitioned(key string) error {
	if t.group.cfg.SharedKeys || t.group.cfg.Partitions > 0 {
		return nil
	}
	return t.refuseKey(fmt.Sprintf("an index cannot use the key %s, because it stands for other items when the total changes; "+
		"set Partitions, or SharedKeys if each key belongs to one item", key))
}

// A keyCheck says what a task has found in the record of a key.
type keyCheck int

const (
	// keyUnclaimed: the record had no label. That needs another look, because two tasks may be
	// making their first Put.
	keyUnclaimed keyCheck = iota
	keyChecked
)

// checkStoredLabel reads the record of key and checks its label, before the task's first two Puts.
func (t *Task) checkStoredLabel(ctx context.Context, key string) error {
	before, seen := t.keyChecks.Load(key)
	if before == keyChecked || t.group.cfg.SharedKeys {
		return nil
	}
	if _, err := t.group.Token(t.index); err != nil { // without its partition, Put fails at once
		return err
	}

	e, err := t.group.member.host.Session.Bucket().Get(ctx, valueKey(t.group.cfg.Group, key))
	if err != nil {
		return fmt.Errorf("balance: put %s: %w", key, err)
	}
	if err := t.checkLabel(key, e.Label); err != nil {
		return err
	}

	result := keyUnclaimed
	if seen || e.Label == t.label() {
		result = keyChecked
	}
	t.keyChecks.Store(strings.Clone(key), result)
	return nil
}

// checkLabel refuses key if its record has the label of another partition. A label with another
// total proves nothing, because keys move to other partitions when their number changes.
func (t *Task) checkLabel(key, label string) error {
	partition, total, _ := strings.Cut(label, "/")
	if t.group.cfg.SharedKeys || total != strconv.Itoa(t.total) || label == t.label() {
		return nil
	}
	return t.refuseKey(fmt.Sprintf("partition %s cannot use the key %s, because partition %s has stored it; "+
		"put the partition and any zone into the key, or set SharedKeys if they share it on purpose",
		t.group.cfg.indexName(t.index), key, partition))
}

// refuseKey ends the group and returns the reason. An error of the call alone would not do, because
// Restart would keep repeating the work that precedes it.
func (t *Task) refuseKey(reason string) error {
	err := &ConfigError{Field: "key", Reason: reason}
	t.group.end(err)
	return err
}
