package fabric

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/mail"
	"github.com/natsfabric/natsfabric/internal/token"
)

// A DeadLetter is a message of Mode [Durable] that its receiver could not handle. It is kept for 30 days in
// the stream fab_<cluster>_<env>_dead, which holds 64 MiB, or [Mailbox].Bytes if that is less.
//
// When that stream is full, further dead letters stay in their mailboxes. A mailbox with [Mailbox].InFlight
// of them gets no new messages until dead letters are retried or purged.
type DeadLetter struct {
	// Message is the message that was sent. Its From is the [PID] "_" if the sender is not known.
	Message *Message
	// Subject is where the message was published. If a plain NATS client sent it, that may be any subject
	// of the mail stream.
	Subject string
	// Reason is the last error of the receiver's handler, or says why the message is invalid.
	Reason   string
	Attempts int
	// Parked is when the message became a dead letter, by the server's clock. Seq is its number in the
	// stream of dead letters.
	Parked time.Time
	Seq    uint64
	// Cut is the original size of Data if that was truncated, and otherwise 0. Only a message of a plain
	// NATS client that nearly fills the server's max_payload is truncated.
	Cut int
}

// DeadLetters iterates over the dead letters of the whole fabric, oldest first, with one round trip for
// each. It ends after the last one, or with an error. It needs [RoleAdmin].
func (n *Node) DeadLetters(ctx context.Context) iter.Seq2[*DeadLetter, error] {
	return func(yield func(*DeadLetter, error) bool) {
		tp := n.transport
		if err := tp.mail.CheckStreams(ctx); err != nil {
			if !errors.Is(err, ErrNoMail) {
				yield(nil, err)
			}
			return
		}
		for m, err := range tp.cfg.mail.DeadLetters(ctx, 0) {
			if err != nil {
				yield(nil, explain(err))
				return
			}
			if !yield(deadLetter(mail.ReadDead(tp.subj, m)), nil) {
				return
			}
		}
	}
}

// deadLetter converts a dead letter to its public form.
func deadLetter(d mail.Dead) *DeadLetter {
	return &DeadLetter{
		Message: &Message{From: PID(d.From), To: PID(d.To), Mode: Durable, ID: d.ID, Type: d.Type, Header: d.Header, Data: d.Data},
		Subject: d.Subject, Reason: d.Reason, Attempts: d.Attempts, Parked: d.Parked, Seq: d.Seq, Cut: d.Cut,
	}
}

// MailCount says how much mail waits for a PID.
type MailCount struct {
	PID     PID
	Mailbox bool // the PID has a mailbox, whether its process is running or not
	// Waiting is how many messages are stored and not done. Messages that were stored together count as one.
	Waiting int
}

// Mail counts the waiting messages of Mode [Durable] in the whole fabric, by receiver, in the order of
// the PIDs. The result is empty if nobody has ever used that Mode.
func (n *Node) Mail(ctx context.Context) ([]MailCount, error) {
	tp := n.transport
	if err := tp.mail.CheckStreams(ctx); err != nil {
		if errors.Is(err, ErrNoMail) {
			return nil, nil
		}
		return nil, err
	}
	owners, err := tp.cfg.mail.Owners(ctx)
	if err != nil {
		return nil, explain(err)
	}
	bySubject, err := tp.cfg.mail.Waiting(ctx)
	if err != nil {
		return nil, explain(err)
	}
	all := make(map[PID]*MailCount)
	of := func(pid PID) *MailCount {
		if all[pid] == nil {
			all[pid] = &MailCount{PID: pid}
		}
		return all[pid]
	}
	for _, name := range owners {
		of(PID(name)).Mailbox = true
	}
	for subject, count := range bySubject {
		if to, _, ok := tp.subj.ParseMail(subject); ok { // skips the test messages of the command doctor
			of(PID(to)).Waiting += int(count)
		}
	}
	counts := make([]MailCount, 0, len(all))
	for _, m := range all {
		counts = append(counts, *m)
	}
	order := token.Order(func(yield func(string) bool) {
		for pid := range all {
			if !yield(string(pid)) {
				return
			}
		}
	})
	slices.SortFunc(counts, func(a, b MailCount) int { return order(string(a.PID), string(b.PID)) })
	return counts, nil
}
