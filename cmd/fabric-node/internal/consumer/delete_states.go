package consumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/names"
)

// HasOnlyStates reports whether a stream is one that a consumer group of the fabric has created for
// its states, and nobody has given it further subjects.
func HasOnlyStates(a *cli.App, stream jetstream.StreamConfig) bool {
	group, ok := strings.CutPrefix(stream.Name, names.StateStream(a.Opts.Cluster, a.Opts.Env, ""))
	return ok && slices.Equal(stream.Subjects, []string{names.StateProgress(a.Opts.Cluster, a.Opts.Env, group) + ".>"})
}

// purgeStatesAdvice says how to delete the states of a deleted group.
func purgeStatesAdvice(g consume.GroupInfo) string {
	return "to delete them: " + advice.Target{}.NATS("stream purge %s --subject %s", g.OutputStream, consumerecord.AllStates(g.OutputProgress))
}

// deleteStates deletes the states of a deleted group.
func deleteStates(ctx context.Context, a *cli.App, node *fabric.Node, g consume.GroupInfo) error {
	ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()
	js, err := node.JetStream(ctx)
	if err == nil {
		defer js.Conn().Close()
		err = removeStates(ctx, a, js, g)
	}
	if err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
		return fmt.Errorf("group %s is deleted, but its states remain: %w; use a login that may purge the stream %s",
			g.Name, err, purgeStatesAdvice(g))
	}
	return nil
}

// removeStates deletes the stream of the states if it has nothing else, and otherwise purges them.
func removeStates(ctx context.Context, a *cli.App, js jetstream.JetStream, g consume.GroupInfo) error {
	stream, err := js.Stream(ctx, g.OutputStream)
	if err != nil {
		return err
	}
	isOwn := g.OutputStream == names.StateStream(a.Opts.Cluster, a.Opts.Env, g.Name)
	if isOwn && HasOnlyStates(a, stream.CachedInfo().Config) {
		return js.DeleteStream(ctx, g.OutputStream)
	}

	// The states come first, because the other records protect them.
	progress := g.OutputProgress
	for _, subjects := range []string{consumerecord.AllStates(progress), consumerecord.AllShapes(progress), consumerecord.KeyFormSubject(progress)} {
		if err := stream.Purge(ctx, jetstream.WithPurgeSubject(subjects)); err != nil {
			return err
		}
	}
	return nil
}
