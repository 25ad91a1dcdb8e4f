package conn

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/errdefs"
)

var errServerNotReady = errors.New("the in-process server is not ready for connections: " +
	"let it finish loading its store, or look in its log for a failed start")

var errHiddenServer = errors.New("the provider of nats.InProcessServer hides whether its server has " +
	"loaded its store, and joining too early can erase streams: " +
	"pass the server itself, or forward its method ReadyForConnections")

// serverProbeTimeout limits each probe of an in-process server. It is short, because no context
// can interrupt such a wait, and nats.go holds the connection's lock during an attempt.
const serverProbeTimeout = 100 * time.Millisecond

// An ownServer is a program's own nats-server, or a type that forwards to one. Such a server serves
// in-process clients while it loads its store, so a node would find its streams absent, and erase
// them by creating them again.
type ownServer interface {
	nats.InProcessConnProvider
	ReadyForConnections(time.Duration) bool
}

// checkProvider refuses a provider that has an ownServer in a field, but is not one itself, because
// a node could not wait for that server. provider may be nil.
//
// Any other provider passes. It may lead to a server that needs no wait, as that of package
// embedded, and the protocol does not show whether a server is loading.
func checkProvider(provider nats.InProcessConnProvider) error {
	if _, canWait := provider.(ownServer); canWait || provider == nil {
		return nil
	}

	t := reflect.TypeOf(provider)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return nil
	}
	for field := range t.Fields() {
		if field.Type.Implements(reflect.TypeFor[ownServer]()) {
			return fmt.Errorf("%w on %T", errHiddenServer, provider)
		}
	}
	return nil
}

// dialLoadedServer connects to provider. It fails if that is an ownServer which may still be
// loading after loadTimeout.
func dialLoadedServer(provider nats.InProcessConnProvider, loadTimeout time.Duration) (net.Conn, error) {
	srv, ok := provider.(ownServer)
	if !ok {
		return provider.InProcessConn()
	}

	// This call comes first, because it may create or start the server. If it fails, the other
	// methods may belong to a nil server.
	socket, err := srv.InProcessConn()
	if err != nil {
		return nil, fmt.Errorf("%w: check that the in-process server is running", err)
	}
	if srv.ReadyForConnections(serverProbeTimeout) {
		return socket, nil
	}

	// A server is never ready while one of its listeners is closed, but may have nothing to load.
	loaded := lacksJetStream(socket) || hasFailedListener(srv)
	_ = socket.Close() // its greeting has been read
	if !loaded && !srv.ReadyForConnections(loadTimeout) {
		return nil, errServerNotReady
	}
	return srv.InProcessConn()
}

// lacksJetStream reads the server's greeting, and reports whether it has no JetStream. The method
// JetStreamEnabled would not do, because it is false early in every start.
func lacksJetStream(socket net.Conn) bool {
	_ = socket.SetReadDeadline(time.Now().Add(serverProbeTimeout)) // fails only if the read does
	greeting, err := bufio.NewReader(socket).ReadBytes('\n')
	if err != nil {
		return false
	}

	var info struct {
		JetStream bool `json:"jetstream"`
	}
	err = json.Unmarshal(bytes.TrimPrefix(greeting, []byte("INFO")), &info)
	return err == nil && !info.JetStream
}

// hasFailedListener reports whether srv has failed to open a port, which it tries only after the
// load. It calls the public method Healthz by reflection, because naming that method's types would
// link nats-server into every program.
func hasFailedListener(srv ownServer) bool {
	healthz := reflect.ValueOf(srv).MethodByName("Healthz")
	if !healthz.IsValid() || healthz.Type().String() != "func(*server.HealthzOptions) *server.HealthStatus" {
		return false
	}

	noOptions := reflect.Zero(healthz.Type().In(0))
	status := healthz.Call([]reflect.Value{noOptions})[0]
	return strings.Contains(fmt.Sprint(status), "listen tcp")
}

// refusesClients reports whether srv accepts no new connections. In lame duck mode, which can only
// follow the load, it closes each one after the greeting, without sending an error.
func refusesClients(srv ownServer) bool {
	socket, err := srv.InProcessConn()
	if err != nil {
		return true
	}
	defer socket.Close()

	_ = socket.SetReadDeadline(time.Now().Add(serverProbeTimeout)) // fails only if the read does
	received, err := io.ReadAll(socket)
	return err == nil && bytes.Count(received, []byte("\n")) == 1
}

// checkServerLoaded is dialLoadedServer for a caller that already has a connection.
func checkServerLoaded(srv ownServer) error {
	socket, err := dialLoadedServer(srv, serverProbeTimeout)
	if err != nil {
		return err
	}
	return socket.Close()
}

// CheckBeforeCreate returns an error if creating a stream over nc could erase it, because nc is
// borrowed and has reconnected to an in-process server that may be loading. The caller may retry.
//
// All other connections were checked when they were made. A second check would refuse a server that
// has since entered lame duck mode.
func CheckBeforeCreate(nc *nats.Conn) error {
	srv, ok := nc.Opts.InProcessServer.(ownServer) // an owned connection has a gatedServer instead
	if !ok || nc.Stats().Reconnects == 0 {
		return nil
	}
	return checkServerLoaded(srv)
}

// awaitBorrowedServer waits until the server of a borrowed connection has loaded its store.
func awaitBorrowedServer(ctx context.Context, cfg Config) error {
	provider := InProcessServer(cfg.Borrowed)
	if err := checkProvider(provider); err != nil {
		return fmt.Errorf("%w: Config.Conn: %w", errdefs.ErrConnect, err)
	}
	srv, ok := provider.(ownServer)
	if !ok {
		return nil
	}

	var logged time.Time
	for {
		err := checkServerLoaded(srv)
		if err == nil {
			return nil
		}
		// A server that keeps only its existing clients is stopping, and will never be ready.
		// CheckBeforeCreate protects its successor.
		if cfg.Borrowed.IsConnected() && refusesClients(srv) {
			return nil
		}

		if time.Since(logged) > waitLogInterval {
			logged = time.Now()
			cfg.Logger.Info("waiting for the server of Config.Conn", "pid", cfg.Subjects.Me, "err", err)
		}
		if waitErr := pause.For(ctx, minConnectDelay); waitErr != nil {
			return fmt.Errorf("%w: %w: %w", errdefs.ErrConnect, waitErr, err)
		}
	}
}
