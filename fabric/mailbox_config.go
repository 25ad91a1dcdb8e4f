package fabric

import (
	"cmp"
	"fmt"
	"time"
)

// Defaults of [Mailbox].
const (
	DefaultMailAttempts = 5
	DefaultMailBackoff  = time.Second
	DefaultMailInFlight = 256
	DefaultMailQuota    = 10_000
	DefaultMailBytes    = 256 << 20
	DefaultMailAge      = 7 * 24 * time.Hour
)

// A Mailbox receives the messages of Mode [Durable] that are sent to a PID. It also holds those that were
// sent while no process held the PID, or before a process first joined with it. The mailbox belongs to
// the PID: the next process that takes the PID continues with it. Its messages come to Receive, Messages
// and Handle like others. The program must finish each one with [Message.Done]; Handle does so by itself.
//
// A message comes again if Done says that it failed, or if the process ends before Done. In the second
// case the next process that holds the PID gets it, at most one Lease later. After Done with a nil error, the
// same process does not get the message again. The next process may, if the server had not learned of Done.
// Up to 128 small messages that goroutines send at the same time are stored together, and the server learns that they
// are done when all of them are. So if the process crashes before that, the next process gets all of them again.
//
// Messages of one sender come in the order in which they were stored, except for those that come again.
// With InFlight 1, those keep the order, too: each message waits until the one before it is done.
//
// A message that has failed Attempts times becomes a dead letter. So does a malformed one,
// which only a plain NATS client can store. See [Node.DeadLetters].
type Mailbox struct {
	// On gives the process a mailbox, and creates it if the PID has none. It needs a Config.PID, unless
	// Ends is set. With a Role below [RoleAdmin], the mailbox must exist already: see [CreateMailboxes].
	// A process that joins without On does not change the mailbox that its PID may have.
	On bool

	// Ends removes the mailbox when its process ends: at once when the node leaves, and some minutes after a
	// crash. It is for PIDs that do not come again, like those of pods. The PID may be one that Join
	// chooses. Ends needs [RoleAdmin].
	//
	// Messages that were not handled by then stay in the stream for Age, but nobody gets them. So call
	// [Node.Drain] before the process ends. Without Ends, a mailbox is kept for Age.
	Ends bool

	// Attempts is how often a message is handed out before it becomes a dead letter. Backoff is the time
	// before the second attempt. It doubles for each further attempt, up to a minute.
	//
	// If the process crashes while the message waits in its inbox, that counts as an attempt, too. If the
	// node leaves, or the context of Handle ends, before a message is handled, that is no attempt. Default
	// [DefaultMailAttempts] and [DefaultMailBackoff].
	Attempts int
	Backoff  time.Duration

	// InFlight bounds the messages that were fetched and are not done. Messages that have failed and wait
	// for their next attempt count, too: if there are InFlight of them, all others wait behind them. Default
	// [DefaultMailInFlight].
	InFlight int

	// The fields below only have an effect if this node creates the fabric's mail streams. That happens
	// at the first Join with a Mailbox, or with the first message of Mode Durable. Streams that exist are
	// not changed.

	// Quota bounds the number of waiting messages from one sender to one receiver. Bytes bounds the size of
	// all waiting messages together. Further messages are refused with [ErrMailboxFull]. Default
	// [DefaultMailQuota] and [DefaultMailBytes]. Up to one and a half times as many messages
	// may wait if several goroutines send at the same time.
	//
	// The server reserves Bytes for the messages, and as much again for dead letters, but for those at most
	// 64 MiB. If the account has less room, set a smaller value.
	Quota int
	Bytes int64
	// Age is how long a message is kept for a receiver that does not come. A mailbox that no process has
	// opened for that time is removed. Default [DefaultMailAge].
	Age time.Duration
}

// checkMailbox checks c.Mailbox, before c.PID has its default.
func (c *Config) checkMailbox() error {
	m := c.Mailbox
	switch {
	case m.Attempts < 0 || m.Backoff < 0 || m.InFlight < 0 || m.Quota < 0 || m.Bytes < 0 || m.Age < 0:
		return &ConfigError{"Mailbox", "a bound is negative"}
	case m.Age != 0 && m.Age < time.Minute:
		return &ConfigError{"Mailbox", fmt.Sprintf("Age %v is less than a minute", m.Age)}
	case !m.On:
	case m.Ends && c.Role != 0 && c.Role != RoleAdmin:
		return &ConfigError{"Mailbox", "with Ends it needs the role admin, which makes and removes mailboxes"}
	case c.PID == "" && !m.Ends:
		return &ConfigError{"Mailbox", "it needs a PID: nobody would find the one chosen at random again"}
	case c.Passive:
		return &ConfigError{"Mailbox", "a passive node has none"}
	case c.Inbox.Off:
		return &ConfigError{"Mailbox", "it cannot be combined with Inbox.Off"}
	}
	return nil
}

// withDefaults sets the defaults of the fields that the receiver needs.
func (m Mailbox) withDefaults() Mailbox {
	m.Attempts = cmp.Or(m.Attempts, DefaultMailAttempts)
	m.Backoff = cmp.Or(m.Backoff, DefaultMailBackoff)
	m.InFlight = cmp.Or(m.InFlight, DefaultMailInFlight)
	return m
}
