package roster

import (
	"context"
	"log/slog"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
)

// A Host has what rosters and elections need from their node.
type Host struct {
	Session *lease.Session
	Signals Signals
	Members *Roster // the members of the fabric
	Logger  *slog.Logger
	Work    *work.Tracker // what the node's Drain lets finish
	// Watchdog reports the work that does not return in time.
	Watchdog *work.Watchdog
	// Outage explains the errors of public calls while NATS is unreachable.
	Outage *outage.Monitor

	// Messages is the connection for messages, and Control the one for the bucket. They may be the same.
	// Domain is the JetStream domain of the bucket.
	Messages, Control *nats.Conn
	Domain            string
	// Named reports whether the user chose the PID. Otherwise the process gets another one after a restart.
	Named bool
	// SignalDenied returns a permission error if the server has recently refused a signal of this kind, and otherwise
	// nil. Signals.Signal cannot return that error, because the server reports it asynchronously.
	SignalDenied func(kind string) error
	// IsMemberOrMayReturn reports whether a PID is in the view, or is in [View.Absent] and still
	// has its lease. Only the second case reads the bucket.
	IsMemberOrMayReturn func(ctx context.Context, pid string) bool
	// WouldWaitForAbsent reports whether a Reliable message of this size would wait for the window
	// of a PID that is not in the view. It is false for a message in parts, which can always wait.
	// It sends the logged broadcasts that must precede the message, because they need room too.
	WouldWaitForAbsent func(ctx context.Context, pid string, size int) bool
	// RouteGroup implements inside.RouteGroup. Its result has a type that depends on package fabric.
	RouteGroup func(ctx context.Context, group string) any
	// CloseInbox makes the node reject further messages to its PID, because nothing will read them.
	CloseInbox func()
	// BeginLeaving makes Flush ignore the broadcasts that a disconnected member has not
	// acknowledged, as in a drain. The caller must then give such members their time with
	// FinishSends.
	BeginLeaving func()
	// FinishSends is for a member that no longer reads its inbox, and is about to leave. It waits
	// for the acknowledgements of its messages and for members that lack a broadcast, as Leave
	// does, until ctx or the lease ends. It passes the unacknowledged messages to OnUndeliverable,
	// and returns how many were undeliverable during the call, except for Standard sends to guests.
	FinishSends func(ctx context.Context) (undelivered int)
}
