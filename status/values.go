package status

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// CodeValuesFilling means that a set of package values has 80% of the keys that it can have, or
// that the bucket has 80% of the size from which no value can be added.
const CodeValuesFilling Code = "values_filling"

// valuesWarningPercent is the part of a limit of shared values from which that is a problem.
const valuesWarningPercent = 80

// Values says how close the sets of package values are to their two limits. It has no keys and no
// values. Its numbers are 0 if there is no set.
type Values struct {
	Sets []ValueSet `json:"sets"` // those that have a key, in the order of their names
	// Uncounted says that the time has not sufficed to count the keys. Sets is then the last count
	// of the same watch or node, or empty if there is none. The size of the bucket is current.
	Uncounted bool `json:"uncounted,omitempty"`
	// MaxKeys is how many keys each set can have.
	MaxKeys int `json:"max_keys,omitempty"`
	// BucketBytes is the size of the whole bucket, which also stores leases, locks and jobs. Once
	// it has reached MaxBucketBytes, no value of any set can be added or become longer.
	BucketBytes    int64 `json:"bucket_bytes,omitempty"`
	MaxBucketBytes int64 `json:"max_bucket_bytes,omitempty"`
}

// A ValueSet is a set of shared values.
type ValueSet struct {
	Name string `json:"name"`
	Keys int    `json:"keys"`
	// Bytes is the sum of the values' lengths. They take at least a third more in the bucket.
	Bytes int64 `json:"bytes"`
}

// PercentUsed returns how much of the room for values is used, rounded down, from 0 to 100.
func (v Values) PercentUsed() int {
	if v.MaxBucketBytes <= 0 {
		return 0
	}
	return int(min(100*v.BucketBytes/v.MaxBucketBytes, 100))
}

// readValueSets counts the keys and bytes of each set, and compares the bucket with its limit.
//
// Without the permission to create a consumer, the first count takes a request for each key. That
// gets half of the time that ctx has left, so that the other parts of a snapshot are still read. A
// later call continues where this one stopped, and the bucket's size is known meanwhile. A count
// that only runs out of time is no error, because a healthy fabric may have many keys or a slow
// link.
func (r *reader) readValueSets(ctx context.Context) (Values, error) {
	countCtx := ctx
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		countCtx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}

	v := Values{Sets: []ValueSet{}}
	sets, countErr := r.records.valueSets.Sets(countCtx)
	if countErr == nil {
		r.records.lastValueSets.Store(&sets)
	}
	if len(sets) == 0 && countErr == nil {
		return v, nil
	}
	timedOut := errors.Is(countErr, context.DeadlineExceeded)
	if timedOut {
		countErr = nil
	}

	// A count starts afresh after each reconnect, which must not end the warning about a full set.
	if last := r.records.lastValueSets.Load(); timedOut && last != nil {
		sets = *last
	}
	for _, set := range sets {
		v.Sets = append(v.Sets, ValueSet{Name: set.Name, Keys: set.Keys, Bytes: set.Bytes})
	}
	v.MaxKeys = valuerecord.MaxKeys

	use, err := r.records.valueStore.Usage(ctx, bucketkey.AllSharedValues)
	v.Uncounted = timedOut && (len(sets) > 0 || use.Keys > 0)
	if err == nil && use.Keys > 0 {
		v.BucketBytes = use.Bytes
		v.MaxBucketBytes = valuerecord.LimitsOf(use.Capacity).Grow
	}
	return v, cmp.Or(countErr, err)
}

// checkValues warns before writes of shared values fail for lack of room.
func (f *Fabric) checkValues() {
	if percent := f.Values.PercentUsed(); percent >= valuesWarningPercent {
		p := Problem{Severity: Warning, Fix: "delete values, or raise the limit of the bucket or the account if it has one"}
		state := fmt.Sprintf("the room for shared values is %d%% used", percent)
		if percent == 100 {
			state = "the room for shared values is used up"
		}
		mebibytes := float64(f.Values.MaxBucketBytes) / (1 << 20)
		f.addProblem(CodeValuesFilling, p, f.command("value list"), "%s: values can grow only until the bucket holds %.1f MiB", state, mebibytes)
	}

	for _, set := range f.Values.Sets {
		if 100*set.Keys < valuesWarningPercent*f.Values.MaxKeys {
			continue
		}
		p := Problem{Severity: Warning, Set: set.Name, Fix: "delete keys, or use several sets"}
		f.addProblem(CodeValuesFilling, p, f.command("value list %s", set.Name), "the set %s has %d of at most %d keys", set.Name, set.Keys, f.Values.MaxKeys)
	}
}
