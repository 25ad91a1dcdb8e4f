package embedded

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// SystemUser returns the option to connect as the user "system". path is the servers' Credentials file. An
// in-process connection needs no password: srv.Connect(nats.UserInfo("system", "")).
func SystemUser(path string) (nats.Option, error) {
	c, err := readCredentials(path)
	if err != nil {
		return nil, fmt.Errorf("%w: credentials: %w", ErrConfig, err)
	}
	return nats.UserInfo(systemUser, c.System), nil
}

// removeTimeout limits one attempt of RemovePeer, because there is no reply while the servers elect a
// leader.
const removeTimeout = 2 * time.Second

// RemovePeer permanently removes the named member from the cluster. nc must be a connection of the system
// user. The member's replicas move to another member, if one is available. The member must be down and stay
// down: a removed name must never be used again, so a replacement needs a new name.
//
// RemovePeer needs a majority of the members and an elected leader, and waits for both until ctx ends. It
// returns an error if no member has the name.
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

func removePeer(ctx context.Context, nc *nats.Conn, name string) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	var answer struct {
		Success bool `json:"success"`
	}
	err := requestAPI(ctx, nc, server.JSApiRemoveServer, map[string]string{"peer": name}, &answer)
	if err == nil && !answer.Success {
		err = errors.New("the cluster has not confirmed it")
	}
	return err
}
