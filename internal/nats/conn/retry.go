package conn

import (
	"crypto/x509"
	"errors"
	"io/fs"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// IsPermanent reports whether a connection attempt failed for a reason that a retry cannot fix, such as
// wrong or missing credentials, or a certificate from an unknown authority.
//
// A server that is not running, not in DNS or not reachable is a temporary failure. So is a
// certificate that is not valid at the current time, because the clock of a booting machine may be
// wrong, and so is the server's rejection of this process's certificate, which may have the same
// cause.
func IsPermanent(err error) bool {
	if slices.ContainsFunc([]error{
		nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrAccountAuthExpired,
		nats.ErrSecureConnWanted, nats.ErrNkeysNotSupported, nats.ErrMixingWebsocketSchemes, nats.ErrNkeyAndUser, nats.ErrNkeyButNoSigCB,
		nats.ErrTokenAlreadySet,
	}, func(target error) bool { return errors.Is(err, target) }) {
		return true
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		// These are permanent only for a file. A socket has them too: Cilium can deny connections
		// to a Service until it has a ready pod, and a Unix socket may not exist yet.
		_, ofSocket := errors.AsType[*net.OpError](err)
		return !ofSocket
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return true
	}
	_, wrongHost := errors.AsType[x509.HostnameError](err)
	return wrongHost
}

// IsConnLimit reports whether a connection attempt failed because the server or the account has reached its
// connection limit. A retry succeeds only after another connection has closed, which may never happen.
func IsConnLimit(err error) bool {
	if errors.Is(err, nats.ErrMaxConnectionsExceeded) || errors.Is(err, nats.ErrMaxAccountConnectionsExceeded) {
		return true
	}
	// For the initial connection, nats.go returns the server's text instead of one of these errors.
	return err != nil && strings.Contains(strings.ToLower(err.Error()), nats.MAX_CONNECTIONS_ERR)
}

const (
	minConnectDelay = 100 * time.Millisecond
	// maxConnectDelay caps the backoff while no server is reachable. It is short, so that a server is found
	// soon after it starts.
	maxConnectDelay = time.Second
	// maxRefusalDelay caps the backoff while a server refuses this process. It is long, because a person
	// has to fix the cause, and each attempt adds a line to the server's log.
	maxRefusalDelay = 15 * time.Second
)

// connectBackoff returns the delay before retrying the initial connection after n+1 failures.
func connectBackoff(n int) time.Duration {
	return pause.AddJitter(pause.Exponential(minConnectDelay, maxConnectDelay, n))
}

// refusalBackoff returns the delay after n consecutive refusals. first is the delay that applies to other
// failures.
func refusalBackoff(first time.Duration, n int) time.Duration {
	return pause.AddJitter(pause.Exponential(first, max(first, maxRefusalDelay), n))
}
