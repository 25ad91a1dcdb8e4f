package fabric

import (
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/token"
)

// Errors that callers branch on with errors.Is.
var (
	// ErrPIDInUse: another living process holds the PID. See [PIDInUseError].
	ErrPIDInUse = errors.New("fabric: PID in use")
	// ErrNoPeer: nobody holds that PID: the server knows no receiver, and the PID
	// is neither in the view nor claimed.
	ErrNoPeer = errors.New("fabric: no such peer")
	// ErrUnreachable: the PID is held, but nobody receives for it at the moment
	// (it reconnects, has just joined, or takes no messages).
	ErrUnreachable = errors.New("fabric: peer unreachable")
	// ErrNoReceiver: at the moment, the server knows no process that serves that service, that
	// has joined that topic, or that subscribes to that plain subject.
	ErrNoReceiver = errors.New("fabric: no receiver")
	// ErrInboxFull: the receiver's inbox is full and refused the message.
	ErrInboxFull = errors.New("fabric: inbox full")
	// ErrUnknownOutcome: no acknowledgement came in time. The message may have
	// arrived, or may still arrive.
	ErrUnknownOutcome = errdefs.ErrUnknownOutcome
	// ErrMailboxFull: the receiver's mailbox holds as many messages from this sender as
	// it may, or the mail stream is full. Nothing was stored.
	ErrMailboxFull = errdefs.ErrMailboxFull
	// ErrMailWaiting: the mail streams cannot be replaced, because messages are in them.
	ErrMailWaiting = errors.New("fabric: durable messages are waiting")
	// ErrNoMail: the mail stream does not exist, or no server stores messages in it at the
	// moment. Nothing was stored.
	ErrNoMail = errdefs.ErrNoMail
	// ErrStream: one of the fabric's streams exists, but with a setting that the fabric cannot
	// use. See [StreamError].
	ErrStream = errors.New("fabric: stream not usable")
	// ErrTooLarge: the message is larger than the receiver's inbox ([Inbox].Bytes). Or it cannot
	// be sent in parts (see [Reliable]) and is larger than the server's max_payload.
	ErrTooLarge = errdefs.ErrTooLarge
	// ErrDisconnected: the connection is down at the moment; nothing was sent.
	ErrDisconnected = errdefs.ErrDisconnected
	// ErrClosed: the node has left, or is leaving.
	ErrClosed = errdefs.ErrClosed
	// ErrStreamAborted: the other end of a stream aborted it, or did not accept it.
	ErrStreamAborted = errdefs.ErrStreamAborted
	// ErrStreamStalled: the writer of a stream is gone.
	ErrStreamStalled = errdefs.ErrStreamStalled
	// ErrDraining: the node is leaving and sends nothing new. See [Node.Drain].
	ErrDraining = errors.New("fabric: node is draining")
	// ErrPassive: a passive node cannot do this.
	ErrPassive = errors.New("fabric: node is passive")
	// ErrFull: the fabric has as many members as a view can hold, which is thousands. The
	// members that joined first stay.
	ErrFull = errors.New("fabric: no room for another member")
	// ErrNotCandidate: a node of [RoleMember] or [RoleObserver] cannot lead, and cannot ask a
	// leader to hand over.
	ErrNotCandidate = lease.ErrNotCandidate
	// ErrNotUnderstood: the receiver runs an older release than this node assumed. It did not
	// understand the message, and dropped it.
	ErrNotUnderstood = errors.New("fabric: the receiver's release does not understand the message")
	// ErrNotRequest: the message to reply to is not a request.
	ErrNotRequest = errors.New("fabric: message is not a request")
	// ErrReplied: the request was answered before.
	ErrReplied = errors.New("fabric: request already answered")
	// ErrLost: the lease ended before it was renewed, or another process ended it.
	ErrLost = errors.New("fabric: lease lost")
	// ErrConnClosed: the NATS connection was closed for good.
	ErrConnClosed = errdefs.ErrConnClosed
	// ErrConnect: no server was reached before the context ended, or the server refuses this process.
	ErrConnect = errdefs.ErrConnect
	// ErrLimit: the server allows this user, account or connection no more connections or
	// subscriptions.
	ErrLimit = errdefs.ErrLimit
	// ErrNoJetStream: the server, or the account on it, has no JetStream.
	ErrNoJetStream = errors.New("fabric: no JetStream")
	// ErrOldServer: the server's JetStream API level is below 1 (NATS 2.11).
	ErrOldServer = errors.New("fabric: server too old")
	// ErrPermission: the server's permissions do not allow what a node needs.
	// See [PermissionError].
	ErrPermission = kv.ErrPermission
	// ErrConfig: a field of a Config is not usable. See [ConfigError].
	ErrConfig = errors.New("fabric: bad configuration")
	// ErrBucketConfig: a setting of the bucket is not what a fabric needs. See
	// [BucketConfigError].
	ErrBucketConfig = kv.ErrBucketConfig
	// ErrForeignRecord: a record in the bucket is not the fabric's. Such a record neither
	// grants nor revokes anything, and the fabric does not overwrite it. If it replaces the
	// claim of a PID, the node that had the PID ends. See [ForeignRecordError].
	ErrForeignRecord = kv.ErrForeign
	// ErrBucket: the bucket exists, but its settings are not what a fabric needs, or it holds
	// a record that is not the fabric's.
	ErrBucket = errors.New("fabric: bucket not usable")
)

// A NameError says which name was refused and why. Its fields are
//
//	Field  string // what the name was for: "cluster", "pid", "topic", ...
//	Name   string // the name as given
//	Reason string
type NameError = token.Error

// A ConfigError says which field of a Config cannot be used, and why. It wraps
// [ErrConfig].
type ConfigError struct {
	Field  string
	Reason string
}

func (e *ConfigError) Error() string {
	return fmt.Sprintf("fabric: Config.%s: %s", e.Field, e.Reason)
}
func (e *ConfigError) Unwrap() error { return ErrConfig }

// A BucketConfigError names a setting of the bucket, its value, and the value that a fabric
// needs. It wraps [ErrBucketConfig]. Its fields are
//
//	Bucket, Field string
//	Want, Got     any
type BucketConfigError = kv.ConfigError

// A ForeignRecordError names the key of a record that is not the fabric's. It wraps
// [ErrForeignRecord]. Its field is
//
//	Key string
type ForeignRecordError = kv.ForeignError

// A PIDInUseError says who holds the PID. It wraps [ErrPIDInUse].
type PIDInUseError struct {
	PID   PID
	Host  string
	Since time.Time
	// Process is the holder's process number on Linux, as ps shows it in the holder's container. It is 0 elsewhere.
	Process int
}

func (e *PIDInUseError) Error() string {
	text := fmt.Sprintf("fabric: PID %s in use on host %s since %s", e.PID, e.Host, e.Since.Format(time.RFC3339))
	if e.Process > 0 {
		text += fmt.Sprintf(", by process %d", e.Process)
	}
	return text
}
func (e *PIDInUseError) Unwrap() error { return ErrPIDInUse }

// A PermissionError names the subject that the server's permissions refuse. It
// wraps [ErrPermission]. Its fields are
//
//	Op      string // "publish" or "subscribe"
//	Subject string
type PermissionError = kv.PermissionError

// A StreamError names the setting of an existing stream that a fabric cannot use. It
// wraps [ErrStream].
type StreamError struct {
	Stream, Field string
	Want, Got     any
}

func (e *StreamError) Error() string {
	return fmt.Sprintf("fabric: stream %s: %s is %v, want %v", e.Stream, e.Field, e.Got, e.Want)
}
func (e *StreamError) Unwrap() error { return ErrStream }

// A RemoteError is the error that the receiver's handler returned for a request, or for a message
// to be acknowledged. It has the first 8 KiB of that error's text. It has a Code if the handler's error was, or
// wrapped, a *RemoteError with a Code. Calls return it wrapped: find it with [errors.As].
type RemoteError struct {
	PID     PID    // the process that answered; ignored in an error that a handler returns
	Code    string // for programs; at most [MaxType] letters and digits, like [Message].Type
	Message string
}

func (e *RemoteError) Error() string {
	if e.PID == "" {
		return e.Message
	}
	return fmt.Sprintf("%s answered: %s", e.PID, e.Message)
}
