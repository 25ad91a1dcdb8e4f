package embedded

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// SystemUser returns the option to connect as the user "system". path is the servers' Credentials file. An
// in-process connection needs no password: srv.Connect(nats.UserInfo("system", "")).
//
// With a file of [Init], the option also trusts its authority, unless the connection has others.
//
// If the servers require client certificates, the connection needs one too. Such servers do not
// refuse a wrong password, but give it the clients' account, in which [RemovePeer] fails.
func SystemUser(path string) (nats.Option, error) {
	c, err := servercreds.Read(path)
	if err != nil {
		return nil, fmt.Errorf("%w: credentials: %w", ErrConfig, err)
	}

	user := nats.UserInfo(servercreds.SystemUser, c.System)
	if !c.HasAuthority() {
		return user, nil
	}

	trusted, err := x509.SystemCertPool() // the servers may have certificates of their own
	if err != nil {
		trusted = x509.NewCertPool()
	}
	trusted.AppendCertsFromPEM([]byte(c.CA))
	return func(o *nats.Options) error {
		hasAuthorities := o.RootCAsCB != nil || o.TLSConfig != nil && o.TLSConfig.RootCAs != nil
		if !hasAuthorities {
			o.RootCAsCB = func() (*x509.CertPool, error) { return trusted, nil }
		}
		return user(o)
	}, nil
}

// peerPingTimeout is how long PeerRunning waits for the servers' replies.
const peerPingTimeout = 2 * time.Second

// PeerRunning reports whether the member with this name or peer ID replies within 2 s. nc must be a
// connection of the system user. A member that is cut off from nc's server counts as not running.
func PeerRunning(ctx context.Context, nc *nats.Conn, name string) (bool, error) {
	replies, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return false, fmt.Errorf("embedded: ping the servers: %w", err)
	}
	defer replies.Unsubscribe()
	if err := nc.PublishRequest("$SYS.REQ.SERVER.PING.IDZ", replies.Subject, nil); err != nil {
		return false, fmt.Errorf("embedded: ping the servers: %w", err)
	}

	wait, cancel := context.WithTimeout(ctx, peerPingTimeout)
	defer cancel()
	for received := 0; ; received++ {
		msg, err := replies.NextMsgWithContext(wait)
		waitedInFull := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
		if waitedInFull && received > 0 {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("embedded: ping the servers: %w", err)
		}

		var id server.ServerID
		if json.Unmarshal(msg.Data, &id) == nil && (id.Name == name || peerID(id.Name) == name) {
			return true, nil
		}
	}
}

// removeTimeout limits one attempt of RemovePeer, because there is no reply while the servers elect a
// leader.
const removeTimeout = 2 * time.Second

// RemovePeer permanently removes the named member from the cluster. nc must be a connection of the system
// user. The member's replicas move to another member, if one is available. The member must be down and stay
// down: a removed name must never be used again, so a replacement needs a new name. RemovePeer does
// not check that; [PeerRunning] does. If the name is lost, pass the member's Raft peer ID instead.
//
// A stream with one replica loses its messages with its member, so give it three replicas before
// you stop a healthy member.
//
// RemovePeer needs a majority of the members and an elected leader, and waits for both until ctx ends. It
// returns an error if no member has the name. But after a request has timed out, as it does without
// a leader, an unknown name counts as removed, because only the reply may have been lost.
//
//	system, err := embedded.SystemUser("credentials.json")
//	...
//	nc, err := nats.Connect("nats://a:4222", system)
//	...
//	err = embedded.RemovePeer(ctx, nc, "c")
func RemovePeer(ctx context.Context, nc *nats.Conn, name string) error {
	tick := time.NewTicker(retryInterval)
	defer tick.Stop()
	for asked := false; ; {
		err := removePeer(ctx, nc, name)
		if err == nil {
			return nil
		}
		api, _ := errors.AsType[*jetstream.APIError](err)
		switch {
		case api == nil && ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded):
			asked = true // the servers have no leader yet, or the reply was lost
		case api != nil && api.ErrorCode == jetstream.ErrorCode(server.JSClusterServerMemberChangeInflightErr):
		case api != nil && api.ErrorCode == jetstream.ErrorCode(server.JSClusterServerNotMemberErr) && asked:
			return nil
		default:
			return fmt.Errorf("embedded: remove %s: %w", name, err)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("embedded: remove %s: %w: %w", name, context.Cause(ctx), err)
		}
	}
}

// removePeer removes by peer ID, because servers forget the name of a dead member when they restart.
func removePeer(ctx context.Context, nc *nats.Conn, name string) error {
	err := requestRemoval(ctx, nc, name, peerID(name))
	api, _ := errors.AsType[*jetstream.APIError](err)
	unknownName := api != nil && api.ErrorCode == jetstream.ErrorCode(server.JSClusterServerNotMemberErr)
	if unknownName && len(name) == peerIDSize {
		return requestRemoval(ctx, nc, name, name)
	}
	return err
}

func requestRemoval(ctx context.Context, nc *nats.Conn, name, id string) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	var answer struct {
		Success bool `json:"success"`
	}
	err := streamcopy.Client{Conn: nc}.Request(ctx, "SERVER.REMOVE", server.JSApiMetaServerRemoveRequest{Server: name, Peer: id}, &answer)
	if err == nil && !answer.Success {
		err = errors.New("the cluster has not confirmed it")
	}
	return err
}
