package mail

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

var (
	// ErrNoDeadLetter: there is no dead letter with that sequence.
	ErrNoDeadLetter = errors.New("fabric: no such dead letter")
	// ErrNotRetryable: the dead letter is malformed or truncated.
	ErrNotRetryable = errors.New("fabric: the dead letter cannot be retried")
)

// Resend stores d in its receiver's mailbox again, as a message of its original sender.
//
// The subject is built from d.From and d.To, which permissions vouch for, and never from the header that names the
// original subject: any member could write that, and so make an administrator publish anywhere.
func (s *Sender) Resend(ctx context.Context, d Dead) error {
	external := d.From == wire.External
	// A whole batch is a dead letter if its receiver could not parse it, which a later release may.
	hasTag := d.Tag.Kind == wire.KindMail || d.Tag.Kind == wire.KindFrame
	switch {
	case d.Cut > 0:
		return fmt.Errorf("%w: its data was truncated", ErrNotRetryable)
	case names.CheckPID(d.To) != nil, !external && (names.CheckPID(d.From) != nil || !hasTag):
		return fmt.Errorf("%w: it is not a valid message", ErrNotRetryable)
	}
	header := nats.Header{}
	maps.Copy(header, d.Header)
	escapeUnwritable(header)
	// A new ID, because the server and the receiver may still remember the old one, and drop the message.
	id := d.Tag
	id.Secret = wire.Random(wire.SecretLen)
	if external {
		id.Kind = wire.KindMail
	}
	header.Set(wire.HeaderID, string(id.Append([]byte(names.WritePID(d.From)+"."))))
	subject := strings.TrimSuffix(s.Subjects.MailTo(d.To), "*") + names.WritePID(d.From)
	m := nats.Msg{Subject: subject, Header: header, Data: d.Data}
	err := s.store(ctx, &pendingWrite{Msg: m, stream: s.stream, to: d.To, id: s.ids.Add(1)})
	if denied := s.Store.cfg.Denied(subject); err != nil && denied != nil {
		return denied
	}
	return err
}

// DeleteDead deletes the dead letter with the sequence seq. It returns [ErrNoDeadLetter] if there is none.
func (s *Store) DeleteDead(ctx context.Context, seq uint64) error {
	retried := false
	return s.retry(ctx, func(ctx context.Context) error {
		err := s.apiRequest(ctx, "STREAM.MSG.DELETE."+s.deadName(), fmt.Appendf(nil, `{"seq":%d,"no_erase":true}`, seq), new(struct{}))
		missing := jsapi.HasCode(err, jsapi.SequenceNotFound, jsapi.DeleteFailed, jetstream.JSErrCodeMessageNotFound)
		switch {
		case missing && retried: // an earlier attempt may have succeeded without a reply
			return nil
		case missing:
			return ErrNoDeadLetter
		}
		retried = true
		return err
	})
}

// PurgeDead deletes the dead letters up to and including the sequence last.
func (s *Store) PurgeDead(ctx context.Context, last uint64) error {
	return s.retry(ctx, func(ctx context.Context) error {
		stream, err := s.currentStream(ctx, s.deadName())
		if err != nil {
			return err
		}
		// A purge beyond the last sequence would make the stream continue from there, and one before the sequence 1
		// would delete everything.
		keepFrom := min(last, stream.CachedInfo().State.LastSeq) + 1
		if keepFrom == 1 {
			return nil
		}
		return s.explainDenied("STREAM.PURGE."+s.deadName(), stream.Purge(ctx, jetstream.WithPurgeSequence(keepFrom)))
	})
}
