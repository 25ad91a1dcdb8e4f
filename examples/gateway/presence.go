package main

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
)

// online asks every replica for its users. If one does not reply, it returns the users of the
// others together with an error.
func (g *gateway) online(ctx context.Context) (users []string, err error) {
	users = g.clients.users() // a node does not get its own request
	for reply, failure := range g.node.Gather(ctx, fabric.Query{}, nil) {
		var theirs []string
		if failure == nil {
			failure = json.Unmarshal(reply.Data, &theirs)
		}
		users = append(users, theirs...)
		err = errors.Join(err, failure)
	}
	slices.Sort(users)
	return slices.Compact(users), err
}

// replyWithUsers answers the request of another replica's online.
func (g *gateway) replyWithUsers(context.Context, *fabric.Message) ([]byte, error) {
	return json.Marshal(g.clients.users())
}
