package consumerecord

import (
	"context"
	"maps"
	"slices"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// Streams names the streams of one group. Output is empty if the group commits no outputs.
type Streams struct{ Input, Output string }

// ListStreams returns the streams of all groups. It needs no permission to create consumers.
func ListStreams(ctx context.Context, bucket *kv.Bucket) (all []Streams, err error) {
	keys, err := bucket.Keys(ctx, AllValues("*"))
	if err != nil {
		return nil, err
	}
	candidates := map[string]bool{}
	for _, key := range keys {
		if name, ok := GroupOfKey(key); ok {
			candidates[name] = true
		}
	}

	for _, name := range slices.Sorted(maps.Keys(candidates)) {
		entries, err := bucket.GetAll(ctx, []string{StartKey(name), OutputClaimKey(name), StateClaimKey(name)})
		g, ok := ParseGroup(name, entries)
		if err == nil && !ok { // if an early release has started the group, only cursors name its stream
			g, ok, err = ReadGroup(ctx, bucket, name)
		}
		if err != nil {
			return nil, err
		}
		if ok {
			all = append(all, Streams{Input: g.Start.Stream, Output: g.Output.Stream})
		}
		if ok && g.States.Stream != "" && g.States.Stream != g.Output.Stream { // see ParseGroup
			all = append(all, Streams{Input: g.Start.Stream, Output: g.States.Stream})
		}
		progress.Report(ctx)
	}
	return all, nil
}
