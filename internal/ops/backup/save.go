package backup

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// A Source is a fabric to back up.
type Source struct {
	// Client must not reconnect, because a server that has crashed may use sequences a second time.
	Client streamcopy.Client
	Bucket string

	// Extra has streams to copy beside the fabric's own and those of its consumer groups, and Omit
	// streams to leave out. Both take patterns with *, but only its name omits a group's stream.
	Extra, Omit []string

	Release string // of this program
	Warn    Printf
}

// Save writes a backup to w, while the fabric may be running. It changes nothing on the servers,
// except that it uses one temporary consumer at a time. It waits for leaders until ctx ends, and
// reports its progress to package progress.
func (src Source) Save(ctx context.Context, w io.Writer) (*Manifest, error) {
	if err := src.CheckNames(); err != nil {
		return nil, err
	}
	account, err := readAccount(ctx, src.Client)
	if err != nil {
		return nil, err
	}

	// The patterns are matched only once, or short-lived streams could keep the backup from ending.
	matched, err := src.matchPatterns(ctx)
	if err != nil {
		return nil, err
	}

	// A group or the first mailbox can appear during the copy, with progress in the copied bucket.
	// Its streams are then added, and the passes repeated.
	file := newFileWriter(w)
	chosen := newSelection(src, matched)
	var order copyOrder
	for {
		grew, err := chosen.update(ctx)
		if err != nil {
			return nil, err
		}
		if !grew {
			break
		}

		order = newCopyOrder(chosen.manifest.Streams, chosen.inputs)
		if err := src.copyStreams(ctx, file, order); err != nil {
			return nil, err
		}
	}

	chosen.warnOfAbsentStreams()
	if order.cycle != "" {
		src.Warn("the messages of stream %s lead back to it through other streams, so no order of copying is safe; "+
			"a restore can skip or repeat some, unless that work was stopped during the backup", order.cycle)
	}
	warnOfSmallTier(account, order.originsFirst, src.Warn)
	if !canRestore(account) {
		src.Warn("these servers are too old for this file, because %v; upgrade them, or see docs/reference/backups.md", ErrOldServer)
	}
	chosen.manifest.Streams = order.originsFirst
	return chosen.manifest, file.finish(chosen.manifest)
}

// copyStreams makes the bulk passes, the checks for removals and the final passes.
func (src Source) copyStreams(ctx context.Context, file *fileWriter, order copyOrder) error {
	copyNew := func(streams []*Stream) error {
		for _, s := range streams {
			if err := catchUp(ctx, src, file, s); err != nil {
				return fmt.Errorf("stream %s: %w", s.Name, err)
			}
		}
		return nil
	}
	copyBulk := func() error { return copyNew(order.bulkPasses()) }
	if err := copyBulk(); err != nil {
		return err
	}

	// The bulk may have taken long, so only a further pass shows which copies lack markers.
	tracked := slices.DeleteFunc(slices.Clone(order.originsFirst), func(s *Stream) bool { return s.removals == nil })
	if err := copyNew(tracked); err != nil {
		return err
	}
	check := &removalCheck{src: src, catchUpAll: copyBulk, caughtUpAt: time.Now()}
	for _, s := range tracked {
		if err := check.findRemovals(ctx, s); err != nil {
			return fmt.Errorf("check stream %s for deletions: %w", s.Name, err)
		}
	}
	return copyNew(order.finalPasses())
}
