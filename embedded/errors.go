package embedded

import (
	"errors"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// Errors of this package, for errors.Is.
var (
	// ErrConfig: the Config is not valid, or its Options made it so.
	ErrConfig = errdefs.ErrServerConfig
	// ErrUnprotected: a listener beyond loopback lacks authentication or TLS.
	ErrUnprotected = errdefs.ErrUnprotected
	// ErrStore: the store directory cannot be used. For example, it is no directory, or is not
	// writable.
	ErrStore = errdefs.ErrStore
	// ErrStoreInUse: another server uses the store directory.
	ErrStoreInUse = errdefs.ErrStoreInUse
	// ErrStoreMode: the store was made by a server by itself, and this server is to be a member of a
	// cluster, or the other way round. If the server started, streams would be deleted: those in the
	// store, or those made there later. Move the streams with a backup.
	ErrStoreMode = errdefs.ErrStoreMode
	// ErrAddrInUse: something else listens on the address.
	ErrAddrInUse = errdefs.ErrAddrInUse
	// ErrStart: the server did not start, or not in time.
	ErrStart = errors.New("embedded: server did not start")
	// ErrNotFormed: the cluster, or the connection to the hub, was not there in time.
	ErrNotFormed = errors.New("embedded: cluster not formed")
	// ErrClosed: the server is shut down.
	ErrClosed = errors.New("embedded: server is shut down")
)
