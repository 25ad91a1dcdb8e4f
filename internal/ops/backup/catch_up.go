package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

const (
	// maxRounds is how often a pass asks for the last sequence before the backup fails.
	maxRounds = 1000
	// maxQueueRounds is how far a pass follows messages whose handlers send further ones. A busy
	// queue always has gaps, so its pass then ends without an error.
	maxQueueRounds = 8
	// batchTimeout is when an atomic batch without a commit counts as cut short, as by a storage
	// limit. The copy then has what the stream has.
	batchTimeout = 10 * time.Second
)

// A pass copies what is new in one stream.
type pass struct {
	Source
	file   *fileWriter
	stream *Stream
	reader *streamReader

	sawGap    bool // a sequence was missing in this round
	inBatch   bool // the last message belongs to an atomic batch, and is not its commit
	oversized bool // a message exceeds max_payload
}

// catchUp copies s until the file has the stream as it was at one instant during the call.
//
// In each round it asks the leader for the last sequence, and reads up to that. It ends after a
// round without a gap. Each earlier gap was seen before the question, so whatever replaced that
// message has at most the last sequence, and is in the copy.
func catchUp(ctx context.Context, src Source, file *fileWriter, s *Stream) error {
	p := &pass{Source: src, file: file, stream: s, reader: newStreamReader(src.Client, s)}
	defer p.reader.close(ctx)

	for round := 1; round <= maxRounds; round++ {
		p.sawGap = false
		info, err := readCurrentInfo(ctx, p.Client, s, s.LastSeq)
		if err != nil {
			return err
		}
		progress.Report(ctx)
		s.LiveSeq = info.State.FirstSeq
		if !s.begun {
			s.begun = true
			isBucket := s.Name == names.BucketStream(src.Bucket)
			s.removals = newRemovalTracker(s, isBucket, info.State.LastSeq)
			s.rollups = newRollupTracker(s, isBucket, info.State.LastSeq)
		}
		for s.LastSeq < info.State.LastSeq {
			if err := p.copyNext(ctx, info.State.LastSeq); err != nil {
				return err
			}
		}
		if err := p.finishBatch(ctx); err != nil {
			return err
		}
		if s.rollups != nil {
			if s.RollupSeq, err = s.rollups.firstEffective(ctx, p.Client, s); err != nil {
				return err
			}
			s.rollups = nil
		}

		if !p.sawGap {
			return checkCount(s, info)
		}
		if s.Config.IsQueue() && round == maxQueueRounds {
			return nil
		}
	}
	return errTooBusy
}

// copyNext copies the next message. If there is none, the copy is complete up to the sequence end.
func (p *pass) copyNext(ctx context.Context, end uint64) error {
	s := p.stream
	m, found, err := p.reader.next(ctx, end)
	if err != nil {
		return err
	}
	if !found {
		s.LastSeq = end
		p.sawGap = true
		s.removals.noteGap(end)
		p.inBatch = false
		return nil
	}

	if m.Seq > s.LastSeq+1 {
		p.sawGap = true
		s.removals.noteGap(m.Seq - 1)
	}
	s.removals.noteCopied(m.Seq)
	s.rollups.noteCopied(m)
	p.inBatch = headerValue(m.Header, "Nats-Batch-Id") != "" && headerValue(m.Header, "Nats-Batch-Commit") == ""
	if !p.oversized && m.Size() > p.reader.maxPayload {
		p.oversized = true
		p.Warn("message %d of stream %s has %d bytes, so a restore needs a higher max_payload than this server has", m.Seq, s.Name, m.Size())
	}

	progress.Report(ctx)
	if isProgressDue(s.Messages, m) {
		progress.Describe(ctx, "%s: copied %d messages", s.Name, s.Messages)
	}
	return p.file.add(s, m)
}

// finishBatch continues to the commit, because the leader can name a last sequence inside an atomic
// batch. Outputs without the cursor that commits them would be stored again after a restore.
func (p *pass) finishBatch(ctx context.Context) error {
	for s := p.stream; p.inBatch; {
		info, err := readCurrentInfo(ctx, p.Client, s, s.LastSeq)
		if err != nil {
			return err
		}
		if info.State.LastSeq == s.LastSeq {
			if info.Now.Sub(s.LastTime) > batchTimeout {
				return nil
			}
			pause.BeforeRetry(ctx)
		}
		for p.inBatch && s.LastSeq < info.State.LastSeq {
			if err := p.copyNext(ctx, info.State.LastSeq); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkCount detects a replica that has lost messages. After a round without a gap, the copy has
// all that the leader had at its start. But each replica expires messages on its own.
func checkCount(s *Stream, leader streamcopy.StreamInfo) error {
	expires := leader.Config.Int("max_age") > 0 || leader.Config["allow_msg_ttl"] == true
	if !expires && s.Messages < leader.State.Messages {
		return fmt.Errorf("only %d of its %d messages could be read: check the servers' logs for a damaged replica", s.Messages, leader.State.Messages)
	}
	return nil
}

// readCurrentInfo returns the state of s according to a leader that has the sequence reached.
func readCurrentInfo(ctx context.Context, c streamcopy.Client, s *Stream, reached uint64) (streamcopy.StreamInfo, error) {
	for {
		info, err := c.ReadCurrent(ctx, s.Name)
		switch {
		case err != nil:
			return info, err
		case !info.Created.Equal(s.Created):
			return info, errors.New("it was recreated during the backup: run the backup again")
		case info.State.LastSeq >= reached:
			return info, nil
		}
		if err := pause.BeforeRetry(ctx); err != nil {
			return info, fmt.Errorf("it has no current leader: %w", err)
		}
	}
}
