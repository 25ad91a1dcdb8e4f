package conn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Conn is a node's connection. The node owns it, or has borrowed it from the program.
type Conn struct {
	NC    *nats.Conn
	Owned bool

	gate      Gate            // used only if the connection is owned
	reconnect reconnectPolicy // used only if the connection is owned

	probeSem chan struct{} // capacity 1: holds a token while Refuses tries

	mu          sync.Mutex               // guards the fields below
	denied      map[string]denial        // the newest denial of each subject; at most maxDenied
	firstDenial *errdefs.PermissionError // the first denial ever, except denials of spare
	optional    []string                 // subjects that the process can do without
	subLimitAt  time.Time                // when the server refused a subscription because there are too many
	// onError is called for slow consumers and permission violations.
	onError     func(err error, sub *nats.Subscription)
	lastSeenErr error // the last error of NC that was noted; at first, the one that a borrowed connection came with

	subjects wire.Subjects // of the node
}

// New returns the state of a connection. The caller may set NC later.
func New(nc *nats.Conn, s wire.Subjects) *Conn {
	return &Conn{NC: nc, denied: map[string]denial{}, subjects: s, probeSem: make(chan struct{}, 1)}
}

// A denial is a permission violation that the server reported.
type denial struct {
	op string
	at time.Time
}

// denialTTL is how long a denial explains a missing answer. The server reports it again each time, and
// permissions may change while the server runs.
const denialTTL = 5 * time.Second

// maxDenied bounds the denials that are kept. Strangers can cause a denial with each request, if the node may
// not publish to the reply address.
const maxDenied = 1024

// recordDenial notes a denial. ours is false if the program that lent the connection may have caused the denial. Such a
// denial only explains why a request of the node to that subject has no answer. The caller holds c.mu.
func (c *Conn) recordDenial(op, subject string, ours bool) {
	if c.firstDenial == nil && ours && !slices.Contains(c.optional, subject) {
		c.firstDenial = &errdefs.PermissionError{Op: op, Subject: subject}
	}
	if len(c.denied) >= maxDenied {
		maps.DeleteFunc(c.denied, func(_ string, d denial) bool { return time.Since(d.at) >= denialTTL })
	}
	for old := range c.denied {
		if len(c.denied) < maxDenied {
			break
		}
		delete(c.denied, old)
	}
	c.denied[subject] = denial{op, time.Now()}
}

// AsyncError handles an error that nats.go reports. It notes the subject of a permission violation, and calls
// the function that was given to [Conn.Tell].
func (c *Conn) AsyncError(sub *nats.Subscription, err error) {
	if errors.Is(err, nats.ErrPermissionViolation) {
		op, subject := Violation(err)
		c.mu.Lock()
		c.recordDenial(op, subject, true)
		c.mu.Unlock()
	}
	c.mu.Lock()
	if errors.Is(err, nats.ErrMaxSubscriptionsExceeded) {
		c.subLimitAt = time.Now()
	}
	onError := c.onError
	c.mu.Unlock()
	if onError != nil {
		onError(err, sub)
	}
}

// OnError sets the function that [Conn.AsyncError] calls for each error from now on.
func (c *Conn) OnError(f func(err error, sub *nats.Subscription)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onError = f
}

// Violation parses the server's text: Permissions Violation for Publish to "x". If the text has another
// form, subject is empty.
func Violation(err error) (op, subject string) {
	text := strings.ToLower(err.Error())
	op = "publish"
	if strings.Contains(text, "violation for subscription") {
		op = "subscribe"
	}
	_, rest, _ := strings.Cut(err.Error(), `"`)
	subject, _, _ = strings.Cut(rest, `"`)
	if rest, ok := strings.CutPrefix(subject, wire.ReturnPrefix); ok { // permissions must allow every nonce
		_, rest, _ = strings.Cut(rest, ".")
		subject = wire.ReturnPrefix + "*." + rest
	}
	return op, subject
}

// RequestDenied returns the permission violation that explains why a request to subject has no answer, or nil. The
// server may have refused the request, or the subscription for the answer.
func (c *Conn) RequestDenied(subject string) error {
	inbox := cmp.Or(c.NC.Opts.InboxPrefix, "_INBOX") + "."
	c.recordLastError()
	c.mu.Lock()
	defer c.mu.Unlock()
	if d, ok := c.denied[subject]; ok && time.Since(d.at) < denialTTL {
		return &errdefs.PermissionError{Op: d.op, Subject: subject}
	}
	for subject, d := range c.denied {
		if d.op == "subscribe" && strings.HasPrefix(subject, inbox) && time.Since(d.at) < denialTTL {
			return &errdefs.PermissionError{Op: d.op, Subject: inbox + ">"}
		}
	}
	return nil
}

// SubLimitError returns an error if the server refused a subscription because there are too many.
func (c *Conn) SubLimitError() error {
	c.recordLastError()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.subLimitAt.IsZero() {
		return nil
	}
	return ErrSubscriptions
}

// ErrSubscriptions means that the server refused a subscription because there are too many. The server does
// not say which.
var ErrSubscriptions = fmt.Errorf("%w: no more subscriptions: raise max_subscriptions, or subs in the user's JWT", errdefs.ErrLimit)

// SubscribeDenied returns why the server refused a subscription to subject, if it did.
// ctx must have a deadline.
func (c *Conn) SubscribeDenied(ctx context.Context, subject string) error {
	c.recordLastError()
	if c.atSubLimit(ctx) {
		return ErrSubscriptions
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.subLimitAt.IsZero() && time.Since(c.subLimitAt) < denialTTL {
		return ErrSubscriptions
	}
	if d, ok := c.denied[subject]; ok && time.Since(d.at) < denialTTL {
		return &errdefs.PermissionError{Op: d.op, Subject: subject}
	}
	return nil
}

// atSubLimit reports whether the server refuses subscriptions now because there are too many. nats.go returns the
// same error value for each such refusal, so its last error does not tell a new refusal from an old one. So after
// the first refusal, refusesMore makes a subscription to find out.
func (c *Conn) atSubLimit(ctx context.Context) bool {
	return errors.Is(c.NC.LastError(), nats.ErrMaxSubscriptionsExceeded) && c.ProbeSubLimit(ctx, 1)
}

// ProbeSubLimit reports whether the server refuses the last of n further subscriptions. It makes them for a moment, and
// looks whether a message arrives at the last. It returns false if it cannot tell before ctx ends, which must have a
// deadline. Calls at the same time take turns, so that they do not cause refusals together.
func (c *Conn) ProbeSubLimit(ctx context.Context, n int) bool {
	select {
	case c.probeSem <- struct{}{}:
		defer func() { <-c.probeSem }()
	case <-ctx.Done():
		return false
	}
	subject := c.subjects.Mark(wire.Random(wire.NonceLen)) + "more"
	var sub *nats.Subscription
	for i := range n {
		name := subject + "s" // all but the last share a subject, which costs a cluster less
		if i == n-1 {
			name = subject
		}
		var err error
		if sub, err = c.NC.SubscribeSync(name); err != nil {
			return false // the connection is closed
		}
		defer sub.Unsubscribe() // fails on a closed connection only
	}
	// If the connection does not return messages to their sender, the server's 503 arrives there.
	if c.NC.PublishRequest(subject, subject, nil) != nil || c.NC.FlushWithContext(ctx) != nil {
		return false
	}
	_, err := sub.NextMsg(time.Nanosecond)
	// If permissions forbid the message, its absence says nothing.
	return errors.Is(err, nats.ErrTimeout) && c.RequestDenied(c.subjects.Mark("*")+"more") == nil
}

// MarkOptional says that the process does not need subjects: from now on, AnyRefused ignores refusals of them.
func (c *Conn) MarkOptional(subjects ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.optional = append(c.optional, subjects...)
}

// FirstRefusal returns an error if the server ever refused a subscription or a publish, except for the
// subjects that were given to [Conn.Spare].
func (c *Conn) FirstRefusal() error {
	if err := c.SubLimitError(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.firstDenial == nil {
		return nil
	}
	return c.firstDenial
}

// recordLastError notes the connection's last error. nats.go calls the handler of errors only some time after a flush
// has returned, and a borrowed connection does not have our handler.
func (c *Conn) recordLastError() {
	err := c.NC.LastError()
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != c.lastSeenErr && errors.Is(err, nats.ErrMaxSubscriptionsExceeded) {
		c.lastSeenErr, c.subLimitAt = err, time.Now()
	}
	if err == c.lastSeenErr || !errors.Is(err, nats.ErrPermissionViolation) {
		return
	}
	c.lastSeenErr = err
	op, subject := Violation(err)
	c.recordDenial(op, subject, c.Owned || strings.HasPrefix(subject, c.subjects.Prefix) || strings.HasPrefix(subject, wire.ReturnPrefix))
}

// ReadGate returns the gate of the connection. It returns nil if a gate cannot keep nats.go from dropping
// messages. A borrowed connection has no gate. On a websocket a gate would not help, because a single
// frame can contain all messages that waited in the server.
func (c *Conn) ReadGate() *Gate {
	if !c.Owned || slices.ContainsFunc(c.NC.Servers(), func(url string) bool { return strings.HasPrefix(url, "ws") }) {
		return nil
	}
	return &c.gate
}

// Close closes the connection if the node owns it.
func (c *Conn) Close() {
	if c.Owned {
		c.NC.Close()
	}
}
