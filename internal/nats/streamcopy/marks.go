package streamcopy

import (
	"context"
	"strconv"
	"time"
)

// A Mark is the prefix of the metadata keys that an operation keeps on its copies until it has
// ended. Its next run can then tell them from streams that it must not touch, and continue after a
// failure.
type Mark string

// Each operation replaces only its own copies.
const (
	Migration Mark = "natsfabric_migration"
	Restore   Mark = "natsfabric_restore"
)

// The first two keys are set from the start of a copy, to the last sequence and the last time of
// the source. The third is set by [Client.MarkComplete].
func (m Mark) seqKey() string      { return string(m) + "_sequence" }
func (m Mark) timeKey() string     { return string(m) + "_time" }
func (m Mark) completeKey() string { return string(m) + "_complete" }

// IsOn reports whether a stream has the mark.
func (m Mark) IsOn(config Config) bool { return config.metadata(m.seqKey()) != "" }

// CompleteVersion returns the version that [Client.MarkComplete] has stored, or "".
func (m Mark) CompleteVersion(config Config) string { return config.metadata(m.completeKey()) }

func (m Mark) set(config Config, source State) {
	config.setMetadata(m.seqKey(), strconv.FormatUint(source.LastSeq, 10))
	config.setMetadata(m.timeKey(), source.LastTime.Format(time.RFC3339Nano))
	config.setMetadata(m.completeKey(), "") // the source may itself be a copy
}

// MarkComplete records that a copy is complete. version identifies its source.
func (c Client) MarkComplete(ctx context.Context, name string, mark Mark, version string) error {
	return c.UpdateStream(ctx, name, func(config Config) { config.setMetadata(mark.completeKey(), version) })
}

// RemoveMark turns a copy into an ordinary stream.
func (c Client) RemoveMark(ctx context.Context, name string, mark Mark) error {
	return c.UpdateStream(ctx, name, func(config Config) {
		for _, key := range []string{mark.seqKey(), mark.timeKey(), mark.completeKey()} {
			config.setMetadata(key, "")
		}
	})
}

// A Kind says what the destination has under the name of a stream that is to be copied.
type Kind int

const (
	// Absent includes a failed copy, of which a cluster keeps only the name until that is deleted.
	Absent Kind = iota
	// UnusedCopy has the mark, and nothing but copied messages.
	UnusedCopy
	// UsedCopy has the mark, and has received messages since. Those that the server adds count too,
	// because a client's message may be among them.
	UsedCopy
	// Unmarked is any other stream.
	Unmarked
)

// Inspect describes a stream of the destination.
func (c Client) Inspect(ctx context.Context, name string, mark Mark) (StreamInfo, Kind, error) {
	info, err := c.ReadCurrent(ctx, name)
	if IsNotFound(err) {
		return info, Absent, nil
	}
	if err != nil || !mark.IsOn(info.Config) {
		return info, Unmarked, err
	}

	// If a value of the mark is invalid, all messages count as new.
	copiedSeq, _ := strconv.ParseUint(info.Config.metadata(mark.seqKey()), 10, 64)
	copiedTime, _ := time.Parse(time.RFC3339Nano, info.Config.metadata(mark.timeKey()))
	if info.State.LastSeq > copiedSeq {
		return info, UsedCopy, nil
	}
	if info.State.Messages == 0 || mark.CompleteVersion(info.Config) != "" {
		return info, UnusedCopy, nil
	}

	// After an interrupted copy, new messages get sequences that the source has too. Copied
	// messages keep their times, so a later time shows a new one.
	last, err := c.readMessage(ctx, name, map[string]any{"last_by_subj": ">"})
	if err != nil || last.Time.After(copiedTime) {
		return info, UsedCopy, err
	}
	return info, UnusedCopy, nil
}
