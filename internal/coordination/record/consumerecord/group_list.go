package consumerecord

import (
	"context"
	"maps"
	"slices"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// ListCandidates returns the sorted names of the groups that have a start record or a cursor.
// Deleted groups cost it no request each.
func ListCandidates(ctx context.Context, bucket *kv.Bucket) ([]string, error) {
	starts, err := bucket.Bulk().List(ctx, StartKey("*"))
	if err != nil {
		return nil, err
	}
	found := map[string]bool{}
	for _, e := range starts {
		if name, ok := GroupOfKey(e.Key); ok {
			found[name] = true
		}
	}

	// Release 0.2.0 stores no start record, so any other balance group may have cursors.
	claims, err := bucket.Bulk().List(ctx, bucketkey.AllGroupClaims)
	if err != nil {
		return nil, err
	}
	var others []string
	for _, e := range claims {
		if name, _ := bucketkey.GroupOf(e.Key); !found[name] && !lease.IsDeletedClaim(e) {
			others = append(others, name)
		}
	}
	keys, err := progressKeys(ctx, bucket, others)
	for _, key := range keys {
		name, _ := GroupOfKey(key)
		found[name] = true
	}
	return slices.Sorted(maps.Keys(found)), err
}

// maxSeparateListings is the most groups whose keys are listed with a request for each group.
const maxSeparateListings = 8

// valuePatterns returns patterns that cover the values of groups.
func valuePatterns(groups []string) (patterns []string) {
	if len(groups) > maxSeparateListings {
		return []string{AllValues("*")}
	}
	for _, name := range groups {
		patterns = append(patterns, AllValues(name))
	}
	return patterns
}

// progressKeys returns the keys of the start records and cursors of groups, which must be sorted.
func progressKeys(ctx context.Context, bucket *kv.Bucket, groups []string) (keys []string, err error) {
	for _, pattern := range valuePatterns(groups) {
		listed, err := bucket.Keys(ctx, pattern)
		if err != nil {
			return nil, err
		}
		for _, key := range listed {
			name, isProgress := GroupOfKey(key)
			if _, wanted := slices.BinarySearch(groups, name); isProgress && wanted {
				keys = append(keys, key)
			}
		}
	}
	return keys, nil
}

// BulkReadGroups is [ReadGroup] for observers, and for several groups, whose names must be sorted. The
// result has those that are consumer groups, with only their start records and cursors.
func BulkReadGroups(ctx context.Context, bucket *kv.Bucket, groups []string) (map[string]Group, error) {
	keys, err := progressKeys(ctx, bucket, groups)
	if err != nil {
		return nil, err
	}

	entries, err := bucket.Bulk().Get(ctx, keys, valuePatterns(groups)...)
	byName := map[string]Group{}
	for _, g := range ParseGroups(entries) {
		byName[g.Name] = g
	}
	return byName, err
}
