package consume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/names"
)

// Headers of a dead letter that say what is missing from it.
const (
	headerTooLarge = "Fabric-Too-Large"       // the size of the data that was left out
	headerDropped  = "Fabric-Dropped-Headers" // the names of headers that nats.go refuses to write
)

// storeDeadLetter stores a message in the stream of Config.DeadLetter, if there is one.
func (c *Consumer) storeDeadLetter(m *Message, failure string) error {
	if c.cfg.DeadLetter == "" {
		return nil
	}
	letter := c.newDeadLetter(m, failure)
	ctx, cancel := context.WithTimeout(c.ctx, sendTimeout(letter.Size()))
	defer cancel()

	began := time.Now()
	_, err := c.js.PublishMsg(ctx, letter)
	if err != nil {
		err = fmt.Errorf("dead-letter stream %s: %w", c.cfg.DeadLetter, explainRefusedPublish(c.js.Conn(), err, c.deadLetterStream.Subjects))
	}
	c.noteResult(opDeadLetter, began, err)
	return err
}

// newDeadLetter returns the dead letter for m. It leaves out whatever would keep the letter from being stored, because the
// key waits until it is.
func (c *Consumer) newDeadLetter(m *Message, failure string) *nats.Msg {
	ours := nats.Header{
		"Fabric-Stream":                {c.cfg.Stream},
		"Fabric-Group":                 {c.cfg.Group},
		"Fabric-Sequence":              {strconv.FormatUint(m.Sequence, 10)},
		"Fabric-Subject":               {m.Subject},
		"Fabric-Attempts":              {strconv.Itoa(m.Attempt)},
		"Fabric-Failure":               {blankControls(failure)},
		jetstream.ExpectedStreamHeader: {c.cfg.DeadLetter},
		// The stream drops the duplicate if the message is skipped again after a crash.
		jetstream.MsgIDHeader: {fmt.Sprintf("%s.%x.%d", c.cfg.Group, m.Time.UnixNano(), m.Sequence)},
	}
	nc := c.js.Conn()
	letter := &nats.Msg{Subject: deadLetterSubject(c.deadLetterStream.Subjects[0], c.cfg.Group, m.Subject), Data: m.Data, Header: copyHeaders(m.Header)}
	if !subjectFits(nc, letter.Subject) {
		letter.Subject = deadLetterSubject(c.deadLetterStream.Subjects[0], c.cfg.Group, c.cfg.Group)
	}
	maps.Copy(letter.Header, ours)
	if size, limit := int64(letter.Size()), int64(c.deadLetterStream.MaxMsgSize); size > nc.MaxPayload() || limit > 0 && size > limit {
		letter.Data, letter.Header = nil, ours
		ours.Set(headerTooLarge, strconv.Itoa(len(m.Data)))
	}
	return letter
}

// copyHeaders returns the headers of a message that its dead letter keeps.
func copyHeaders(h nats.Header) nats.Header {
	kept := nats.Header{}
	var dropped []string
	for name, values := range h {
		switch {
		case strings.HasPrefix(name, "Nats-"): // the server would act on these
		case name == headerTooLarge || name == headerDropped: // these would misdescribe the letter
		case name == "" || strings.ContainsFunc(name, illegalInHeaderName):
			dropped = append(dropped, blankControls(name))
		default:
			kept[name] = values
		}
	}
	if len(dropped) > 0 {
		slices.Sort(dropped)
		kept[headerDropped] = dropped
	}
	return kept
}

// illegalInHeaderName reports whether nats.go refuses to write a header name with r. NATS itself allows more, so other
// clients can publish such names.
func illegalInHeaderName(r rune) bool {
	return r <= ' ' || r > '~' || strings.ContainsRune(`"()/,:;<=>?@[\]{}`, r)
}

// blankControls replaces control characters by spaces.
func blankControls(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// deadLetterSubject returns a subject that filter matches: * becomes the group, and > the subject of the message.
func deadLetterSubject(filter, group, subject string) string {
	if !names.Literal(subject) {
		subject = group
	}
	tokens := strings.Split(filter, ".")
	for i, t := range tokens {
		switch t {
		case "*":
			tokens[i] = group
		case ">":
			tokens[i] = subject
		}
	}
	return strings.Join(tokens, ".")
}

// openDeadLetterStream checks the stream of dead letters.
func (c *Consumer) openDeadLetterStream(ctx context.Context) error {
	name := c.cfg.DeadLetter
	if name == "" {
		return nil
	}
	info, err := streamClient{c.node, c.js, name}.info(ctx)
	if errors.Is(err, ErrNoStream) {
		return fmt.Errorf("%w; create it with: %s", err, advice.Target{}.NATS("stream add %s --subjects %s --defaults", name, "dead.>"))
	}
	if err != nil {
		return err
	}
	c.deadLetterStream = info.Config
	if len(c.deadLetterStream.Subjects) == 0 {
		return &ConfigError{"DeadLetter", "stream " + name + " has no subject: add one, such as dead.>"}
	}
	return nil
}
