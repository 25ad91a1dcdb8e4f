package kv

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

var errLearnedAddress = errors.New("the server at an advertised address lacks this fabric's bucket, and may be an unrelated one: " +
	"waiting for a listed server; list all servers, or use TLS")

var errStandaloneServer = errors.New("this fabric's bucket is on a cluster, but a listed address has led to a standalone server: " +
	"waiting for the cluster; remove that server from the list, or, if it has replaced the cluster, restart this process with only its address")

// isAnotherBucket reports whether this process has opened a bucket before, and info is not of that.
func (b *Bucket) isAnotherBucket(info *jetstream.StreamInfo) bool {
	known := b.infoAtOpen.Load()
	return known != nil && !known.Created.Equal(info.Created)
}

// CheckOwn returns nil if the server has the bucket that this process has opened or probed, or is a
// listed one. Otherwise it moves the connection on, if it can.
func (b *Bucket) CheckOwn(ctx context.Context) error {
	connects := b.reconnects()
	found, err := b.Identity(ctx)
	if err != nil {
		return err
	}
	if found.Exists() && found.Created.Equal(b.knownCreation()) {
		return nil
	}
	return b.requireListedServer(connects)
}

// knownCreation returns when the bucket that this process has opened or probed was created. It
// returns the zero time if the process has found none.
func (b *Bucket) knownCreation() time.Time {
	if known := b.infoAtOpen.Load(); known != nil {
		return known.Created
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.createdAtProbe
}

// requireListedServer returns an error unless a server's word that the bucket is absent or replaced
// can be trusted. An advertised address can lead to an unrelated server, where a second bucket
// would elect second leaders. At such an address it moves the connection on, because a listed
// server can tell whether the bucket is really lost. The same holds for a standalone server that is
// listed beside the bucket's cluster, which the dialer cannot skip on every connection. connects is
// the number of reconnects before the server was asked.
func (b *Bucket) requireListedServer(connects uint64) error {
	var distrust error
	switch {
	case conn.IsAtLearnedAddress(b.nc):
		distrust = errLearnedAddress
	case b.wasOnCluster() && conn.IsOnListedStandalone(b.nc, b.cfg.Domain):
		distrust = errStandaloneServer
	}
	if !b.nc.IsConnected() || b.reconnects() != connects { // it is unknown which server has replied
		return fmt.Errorf("open bucket %s: %w", b.cfg.Name, nats.ErrConnectionReconnecting)
	}

	if distrust != nil && b.cfg.NextServer != nil {
		b.cfg.NextServer()
	}
	return distrust
}

// wasOnCluster reports whether a cluster has stored the bucket that this process has opened.
func (b *Bucket) wasOnCluster() bool {
	known := b.infoAtOpen.Load()
	return known != nil && known.Cluster != nil && known.Cluster.Name != ""
}
