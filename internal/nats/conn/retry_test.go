package conn

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

func TestIsPermanent(t *testing.T) {
	dial := func(err error) error { return &net.OpError{Op: "dial", Net: "tcp", Err: err} }
	for _, tt := range []struct {
		err  error
		want bool
	}{
		{nil, false},
		{nats.ErrNoServers, false},
		{nats.ErrTimeout, false},
		{dial(&net.DNSError{Err: "no such host", IsNotFound: true}), false},
		{dial(os.NewSyscallError("connect", syscall.ENETUNREACH)), false},
		{dial(os.NewSyscallError("connect", syscall.EHOSTUNREACH)), false},
		{dial(os.NewSyscallError("connect", syscall.EPERM)), false},
		{dial(os.NewSyscallError("connect", syscall.EACCES)), false},
		{dial(os.NewSyscallError("connect", syscall.ENOENT)), false},
		{x509.CertificateInvalidError{Reason: x509.Expired}, false}, // the clock may be wrong
		{nats.ErrMaxConnectionsExceeded, false},
		{fmt.Errorf("connect: %w", nats.ErrAuthorization), true},
		{nats.ErrAuthRevoked, true},
		{fmt.Errorf("nats: %w", &fs.PathError{Op: "open", Path: "a.creds", Err: syscall.ENOENT}), true},
		{fmt.Errorf("nats: %w", &fs.PathError{Op: "open", Path: "a.creds", Err: syscall.EACCES}), true},
		{fmt.Errorf("tls: %w", x509.UnknownAuthorityError{}), true},
		{x509.HostnameError{Certificate: &x509.Certificate{}, Host: "a"}, true},
	} {
		if got := IsPermanent(tt.err); got != tt.want {
			t.Errorf("Final(%v) = %v, want %v", tt.err, got, tt.want)
		}
	}
}

func TestIsConnLimit(t *testing.T) {
	for _, err := range []error{
		nats.ErrMaxConnectionsExceeded, nats.ErrMaxAccountConnectionsExceeded, errors.New("nats: maximum connections exceeded"),
	} {
		if !IsConnLimit(err) {
			t.Errorf("Full(%v) = false", err)
		}
	}
	if IsConnLimit(nil) || IsConnLimit(nats.ErrAuthorization) {
		t.Error("Full is true of what is no limit")
	}
}

func TestWaitsGrow(t *testing.T) {
	const most = 1.25
	for n := range 100 {
		if d := connectBackoff(n); d < minConnectDelay || float64(d) > most*float64(maxConnectDelay)+1 {
			t.Errorf("Wait(%d) = %v", n, d)
		}
	}
	if d := refusalBackoff(250*time.Millisecond, 1); d < 500*time.Millisecond || d > 626*time.Millisecond {
		t.Errorf("Rarer(250ms, 1) = %v, want about 500ms", d)
	}
	for _, first := range []time.Duration{250 * time.Millisecond, time.Minute} {
		want := max(first, maxRefusalDelay)
		if d := refusalBackoff(first, 50); d < want || float64(d) > most*float64(want)+1 {
			t.Errorf("Rarer(%v, 50) = %v, want about %v", first, d, want)
		}
	}
}
