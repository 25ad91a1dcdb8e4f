package doctor

import (
	"context"
	"maps"
	"slices"

	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// nearlyFullPercent is the part of a limit of shared values from which doctor warns.
const nearlyFullPercent = 80

// checkValues warns before writes of shared values fail for lack of room. records has the bucket's
// records by key.
func (d *doctor) checkValues(ctx context.Context, records map[string]kv.Entry) {
	keys := map[string]int{} // by set; deleted keys do not count, because a full set frees them
	for key, e := range records {
		set, _, isValue := bucketkey.SplitSharedValue(key)
		if !isValue {
			continue
		}
		if r, err := valuerecord.Parse(e); err == nil && r.Exists {
			keys[set]++
		}
	}
	if len(keys) == 0 {
		return
	}

	for _, set := range slices.Sorted(maps.Keys(keys)) {
		if keys[set]*100 >= valuerecord.MaxKeys*nearlyFullPercent {
			d.Found.add("values", Warning, "delete keys, or use several sets; see them: "+d.App.Command("value list %s", set),
				"set %s has %d of at most %d keys", set, keys[set], valuerecord.MaxKeys)
		}
	}

	use, err := kv.NewValueStore(d.bucket).Usage(ctx, bucketkey.AllSharedValues)
	if err != nil {
		d.Found.add("values", Unknown, "try again", "%v", err)
		return
	}
	const text = "the bucket holds %d bytes, and values can grow until it holds %d"
	limit := valuerecord.LimitsOf(use.Capacity).Grow
	if use.Bytes*100 >= limit*nearlyFullPercent {
		d.Found.add("values", Warning, "delete values, or raise the limit of the bucket or the account if it has one; see the sets: "+d.App.Command("value list"),
			text, use.Bytes, limit)
		return
	}
	d.Found.add("values", healthy, "", text, use.Bytes, limit)
}
