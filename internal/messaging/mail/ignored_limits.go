package mail

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Limits are the limits that a user has set. A zero field accepts whatever is stored.
type Limits struct {
	Quota    int
	Bytes    int64
	Age      time.Duration
	InFlight int
}

// warnOfStreamLimits warns of each requested limit that the mail stream does not have.
func (s *Store) warnOfStreamLimits(stored jetstream.StreamConfig) {
	want, edit := s.cfg.Requested, "nats stream edit "+stored.Name
	warnIfIgnored(s, "Quota", int64(want.Quota), stored.MaxMsgsPerSubject, edit)
	if _, isDue := s.dueAgeChange(stored); !isDue { // otherwise upgradeAgesAtOpen acts or warns
		warnIfIgnored(s, "Age", want.Age, stored.MaxAge, edit)
	}
	if !OnHold(stored) {
		warnIfIgnored(s, "Bytes", want.Bytes, stored.MaxBytes, edit)
	}
}

// warnOfMailboxLimits warns of each requested limit that the mailbox b does not have.
func (s *Store) warnOfMailboxLimits(b Box, stored jetstream.ConsumerConfig) {
	want, edit := s.cfg.Requested, s.editCommand(b)
	warnIfIgnored(s, "InFlight", want.InFlight, stored.MaxAckPending, edit)
	if want.Age != 0 {
		warnIfIgnored(s, "Age", b.Idle, stored.InactiveThreshold, edit)
	}
}

// editCommand returns the command that changes the mailbox b and keeps its messages.
func (s *Store) editCommand(b Box) string {
	return "nats consumer edit " + s.mailName() + " " + b.Name()
}

// warnIfIgnored logs a requested value that differs from the stored one. It does so only once,
// because a node opens its mail again after an outage.
func warnIfIgnored[T ~int | ~int64](s *Store, field string, requested, stored T, editCommand string) {
	if requested == 0 || requested == stored {
		return
	}
	text := "Mailbox." + field + " is ignored, because the stored limit applies; " +
		"a lower quota, size or age can delete waiting messages; change the limit with: " + editCommand
	if _, repeated := s.warned.LoadOrStore(text, true); !repeated {
		s.cfg.Logger.Warn(text, "requested", requested, "stored", stored)
	}
}
