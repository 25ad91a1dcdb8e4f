package conn

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// IsPermanent reports whether an attempt to connect failed for a reason that waiting does not change, such as
// wrong or missing credentials, or a certificate of an unknown authority. It returns false if the server
// does not run, has no name in DNS or cannot be reached yet. It also returns false for a certificate that
// is not valid at this time, because the clock of a machine that boots may be wrong.
func IsPermanent(err error) bool {
	if slices.ContainsFunc([]error{
		nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrAccountAuthExpired,
		nats.ErrSecureConnWanted, nats.ErrNkeysNotSupported, nats.ErrMixingWebsocketSchemes, nats.ErrNkeyAndUser, nats.ErrNkeyButNoSigCB,
		nats.ErrTokenAlreadySet, fs.ErrNotExist, fs.ErrPermission,
	}, func(target error) bool { return errors.Is(err, target) }) {
		return true
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return true
	}
	if _, ok := errors.AsType[x509.HostnameError](err); ok {
		return true
	}
	_, alert := errors.AsType[tls.AlertError](err) // the server refuses the certificate of this process
	return alert
}

// IsConnLimit reports whether an attempt to connect failed because the server or the account has reached its limit
// of connections. A later attempt succeeds only if another connection has ended, which may never happen.
func IsConnLimit(err error) bool {
	// The first attempt to connect returns the server's text, and not one of these errors.
	return errors.Is(err, nats.ErrMaxConnectionsExceeded) || errors.Is(err, nats.ErrMaxAccountConnectionsExceeded) ||
		err != nil && strings.Contains(strings.ToLower(err.Error()), nats.MAX_CONNECTIONS_ERR)
}

const (
	minConnectDelay = 100 * time.Millisecond
	// maxConnectDelay is the longest wait between attempts while no server can be reached. It is short, so that
	// a server that starts is found soon.
	maxConnectDelay = time.Second
	// maxRefusalDelay is the longest wait between attempts while a server refuses this process. It is long,
	// because a person has to remove the cause, and each attempt writes a line to the server's log.
	maxRefusalDelay = 15 * time.Second
)

// connectBackoff returns how long to wait before the next attempt to make the first connection, after n+1 failures.
func connectBackoff(n int) time.Duration { return jitteredBackoff(minConnectDelay, n, maxConnectDelay) }

// refusalBackoff returns how long to wait after n refusals in a row. first is the wait after other failures.
func refusalBackoff(first time.Duration, n int) time.Duration {
	return jitteredBackoff(first, n, max(first, maxRefusalDelay))
}

// jitteredBackoff doubles first n times, up to longest. It adds a random time of up to a quarter, so that many
// processes do not try at once.
func jitteredBackoff(first time.Duration, n int, longest time.Duration) time.Duration {
	d := min(first<<min(n, 16), longest)
	return d + rand.N(d/4+1)
}
