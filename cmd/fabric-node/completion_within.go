package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/group"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/leader"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/value"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// secondArgumentListers maps a command to the lister of its second argument, which names a part of the object in the first.
var secondArgumentListers = map[string]func(name string) lister{
	"election transfer": listCandidates,
	"group drain":       listGroupMembers, "group undrain": listGroupMembers,
	"consumer skip": listStuckMessages, "consumer retry": listRetriableMessages,
	"value get": listValueKeys, "value set": listValueKeys, "value delete": listValueKeys,
	"value list": listValueKeys, "value watch": listValueKeys,
}

func listValueKeys(set string) lister {
	return inFabric(func(ctx context.Context, _ *cli.App, node *fabric.Node) ([]string, error) {
		return value.KeyNames(ctx, node, set)
	})
}

func listCandidates(election string) lister {
	return func(ctx context.Context, a *cli.App) ([]string, error) {
		candidates, err := leader.ReadCandidates(ctx, a, election)
		return cli.NamesOf(candidates, func(c leader.CandidateObject) string { return string(c.PID) }), err
	}
}

func listGroupMembers(name string) lister {
	return func(ctx context.Context, a *cli.App) ([]string, error) {
		_, g, err := group.Find(ctx, a, name)
		return cli.NamesOf(g.Members, func(m status.Holder) string { return string(m.PID) }), err
	}
}

func listStuckMessages(group string) lister {
	return fromStatus(status.PartGroups, func(f *status.Fabric) []string {
		i := slices.IndexFunc(f.Streams, func(s status.Stream) bool { return s.Group == group })
		if i < 0 {
			return nil
		}
		return cli.NamesOf(f.Streams[i].Stuck, func(k status.Stuck) string { return fmt.Sprint(k.Sequence) })
	})
}

// listRetriableMessages lists the sequences of the stuck and the skipped messages.
func listRetriableMessages(group string) lister {
	return inFabric(func(ctx context.Context, a *cli.App, node *fabric.Node) ([]string, error) {
		skipped, err := consume.ListSkipped(ctx, node, consume.Config{Group: group})
		if err != nil {
			return nil, err
		}
		stuck, err := listStuckMessages(group)(ctx, a)
		return append(stuck, cli.NamesOf(skipped, func(seq uint64) string { return fmt.Sprint(seq) })...), err
	})
}
