// Package jsapi decodes the replies of JetStream's API, and names its error codes. What follows
// from a code, such as a retry, is the decision of each caller.
package jsapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
)

// The error codes for which package jetstream has no name, or an obscure one.
const (
	AccountFull       jetstream.ErrorCode = 10002 // the account's storage limit is reached
	NoPeers           jetstream.ErrorCode = 10005 // too few servers can hold the stream
	Unavailable       jetstream.ErrorCode = 10008 // no leader; a write may still be applied
	NotLeader         jetstream.ErrorCode = 10009 // another server must handle the request
	ServerFull        jetstream.ErrorCode = 10023 // the server's storage limit is reached
	MaxStreams        jetstream.ErrorCode = 10027 // the account may not have another stream
	SequenceNotFound  jetstream.ErrorCode = 10043 // the message to delete is not in the stream
	NoStorage         jetstream.ErrorCode = 10047 // the stream's size cannot be reserved
	CreateFailed      jetstream.ErrorCode = 10049 // the stream's files cannot be created
	InvalidConfig     jetstream.ErrorCode = 10052 // a setting of the stream is not allowed
	DeleteFailed      jetstream.ErrorCode = 10057 // the message to delete is gone already
	SubjectOverlap    jetstream.ErrorCode = 10065 // another stream has one of the subjects
	ReplicasAlone     jetstream.ErrorCode = 10074 // a standalone server has no replicas
	StoreFailed       jetstream.ErrorCode = 10077 // a limit of the stream or subject is reached
	BytesRequired     jetstream.ErrorCode = 10113 // the account requires a size for each stream
	StreamOffline     jetstream.ErrorCode = 10118 // all servers with a replica are down
	ConsumerOffline   jetstream.ErrorCode = 10119 // the same for a consumer
	NoTier            jetstream.ErrorCode = 10120 // the account has no limits for these replicas
	TooManyPending    jetstream.ErrorCode = 10121 // MaxAckPending is above the server's limit
	StreamTooLarge    jetstream.ErrorCode = 10122 // MaxBytes is above the account's limit
	RestoreNameInUse  jetstream.ErrorCode = 10130 // a stream has the name of the snapshot
	InactiveThreshold jetstream.ErrorCode = 10153 // InactiveThreshold is above the stream's limit
	DuplicateInFlight jetstream.ErrorCode = 10158 // a message with this ID is being stored
	GuardInFlight     jetstream.ErrorCode = 10164 // an earlier write under the guard is in flight
	TooManyRequests   jetstream.ErrorCode = 10167 // the server's queue of requests is full
	BatchTooLarge     jetstream.ErrorCode = 10199 // an atomic batch has too many messages
)

// Prefix returns the start of the API's subjects in a domain, or in the server's own if that is "".
func Prefix(domain string) string {
	if domain == "" {
		return jetstream.DefaultAPIPrefix
	}
	return "$JS." + domain + ".API."
}

// HasCode reports whether err wraps an error response of JetStream with one of the codes.
func HasCode(err error, codes ...jetstream.ErrorCode) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	return ok && slices.Contains(codes, e.ErrorCode)
}

// IsUnavailable reports whether err wraps an error response that says that JetStream has no leader
// or no capacity at the moment, so that the same request may succeed later.
func IsUnavailable(err error) bool {
	return HasCode(err, NoPeers, Unavailable, NotLeader, StreamOffline, ConsumerOffline, TooManyRequests)
}

// Decode decodes a reply into v, unless v is nil. If the reply is an error response, Decode returns
// a [*jetstream.APIError], and v has the reply's other fields. Any other error means that the reply
// is malformed.
func Decode(data []byte, v any) error {
	if v != nil {
		if err := json.Unmarshal(data, v); err != nil {
			return err
		}
		// Most replies are not errors, and this search saves parsing them twice.
		if !bytes.Contains(data, []byte(`"error"`)) {
			return nil
		}
	}

	var head struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(data, &head); err != nil {
		return err
	}
	if head.Error != nil {
		return head.Error
	}
	return nil
}
