package doctor

import (
	"slices"

	"github.com/natsfabric/natsfabric/status"
)

// noteValues says how much room the shared values have, unless status has a problem that says so.
func (d *doctor) noteValues(f *status.Fabric) {
	unread := slices.IndexFunc(f.Unread, func(u status.Unread) bool { return u.Part == "shared values" })
	filling := slices.ContainsFunc(f.Problems, func(p status.Problem) bool { return p.Code == status.CodeValuesFilling })
	switch {
	case unread >= 0:
		d.Found.add("values", Unknown, "try again, with a longer --timeout if there are many keys", "%s", f.Unread[unread].Reason)
	case f.Values.Uncounted && !filling:
		d.Found.add("values", healthy, "", "%d%% of the room for values is used; the keys were not counted within --timeout", f.Values.PercentUsed())
	case len(f.Values.Sets) > 0 && !filling:
		d.Found.add("values", healthy, "", "the bucket holds %d bytes, and values can grow until it holds %d", f.Values.BucketBytes, f.Values.MaxBucketBytes)
	}
}
