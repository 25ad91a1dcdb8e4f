package consume

import (
	"encoding/json"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/wire"
)

const (
	// auditInterval is how often the audit reads headers and stores its position.
	auditInterval = 10 * time.Second
	// maxAuditMessages is how many headers the audit reads before it stores its position.
	maxAuditMessages = 500_000
)

// A partitionAudit finds the messages of a partitioned stream whose partition number is missing or invalid. No member's filter
// matches them, and a filter cannot select "all other subjects". So the owner of partition 0 reads the headers of all
// messages. It leaves out those that were stored while it saw a transform that numbers every message.
type partitionAudit struct {
	token    uint64 // under which this member owns partition 0
	record   wire.Audit
	stored   wire.Audit
	numbered bool      // at the position of record, the stream's transform covered all subjects
	dueAt    time.Time // when headers are next read
}

// auditLoop runs the audit whenever this member owns partition 0, until the consumer stops.
func (c *Consumer) auditLoop() {
	var audit *partitionAudit
	c.every(time.Second, func() {
		token, err := c.group.Token(0)
		switch {
		case err != nil:
			return
		case audit == nil || audit.token != token:
			audit, err = c.loadAudit(token)
		case time.Now().Before(audit.dueAt):
			return
		}
		if err == nil {
			err = c.continueAudit(audit)
		}
		if err != nil {
			c.warn("cannot check the stream for messages with an invalid partition number; retrying", err)
		}
	})
}

func (c *Consumer) loadAudit(token uint64) (*partitionAudit, error) {
	data, err := c.group.Get(c.ctx, wire.ValueAudit)
	if err != nil {
		return nil, err
	}
	audit := &partitionAudit{token: token, dueAt: time.Now().Add(auditInterval)}
	if json.Unmarshal(data, &audit.record) != nil { // there is none yet
		audit.record = wire.Audit{Created: c.start.Created, Seq: c.start.Seq}
	}
	audit.stored = audit.record
	return audit, nil
}

// continueAudit checks the messages that have been stored since the last call. Before the audit is due, it only takes note
// of the transform, so that a member that has just started spends its time on the backlog.
func (c *Consumer) continueAudit(audit *partitionAudit) error {
	due := !time.Now().Before(audit.dueAt)
	audit.dueAt = time.Now().Add(auditInterval)
	info, err := c.input.info(c.ctx)
	if err != nil {
		return err
	}
	if r := &audit.record; !r.Created.Equal(info.Created) {
		if !wasRestored(info, time.Time{}) {
			r.Seq = 0
		}
		r.Created, audit.numbered = info.Created, false
	}
	numbered := transformsAllSubjects(info.Config)
	switch {
	case audit.record.Seq >= info.State.LastSeq, audit.numbered && numbered:
		audit.record.Seq, audit.numbered = info.State.LastSeq, numbered
	case due:
		complete, err := c.auditHeaders(audit, info)
		if err != nil {
			return err
		}
		audit.numbered = numbered && complete
		if !complete {
			audit.dueAt = time.Now()
		}
	}
	if audit.record == audit.stored {
		return nil
	}
	data, err := json.Marshal(audit.record)
	if err == nil {
		err = c.group.PutWithToken(c.ctx, 0, audit.token, wire.ValueAudit, data)
	}
	if err == nil {
		audit.stored = audit.record
	}
	return err
}

// auditHeaders reads the headers after the audit's position, and reports the messages that belong to no partition. complete
// is false if it has stopped at maxAuditMessages.
func (c *Consumer) auditHeaders(audit *partitionAudit, info *jetstream.StreamInfo) (complete bool, err error) {
	var first *Message
	var read, invalid uint64
	err = c.input.readHeaders(c.ctx, audit.record.Seq, c.start.Filter.subjects(), c.cfg.KeyToken, false, func(m *Message, _ uint64) bool {
		if c.partitionOf(m) == noPartition {
			invalid++
			audit.record.Invalid++
			audit.record.LastInvalid = m.Sequence
			if first == nil {
				first = m
			}
		}
		read++
		audit.record.Seq = m.Sequence
		return read < maxAuditMessages && m.Sequence < info.State.LastSeq
	})
	if invalid > 0 {
		c.mu.Lock()
		c.stats.InvalidPartition += invalid
		c.mu.Unlock()
		c.cfg.Logger.Error("messages have no valid partition number in their subject, so no member handles them; "+
			"fix the stream's transform or the publisher, and publish them again",
			"stream", c.cfg.Stream, "group", c.cfg.Group, "messages", invalid, "first_seq", first.Sequence,
			"first_subject", truncate(first.Subject, maxFailureBytes), "partition_token", c.cfg.PartitionToken, "partitions", c.start.Partitions)
	}
	return read < maxAuditMessages, err
}
