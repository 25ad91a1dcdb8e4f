package conn

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/nats-io/nats.go"
)

// SafeServers names the oldest releases of nats-server that have none of the [Flaws].
const SafeServers = "2.14.10 or 2.15.3"

// A release is a version of nats-server: major, minor, patch.
type release [3]int

// A Flaw is a fault of some releases of nats-server that concerns locks.
type Flaw struct {
	from, to release // both included
	Critical bool    // it can stop the whole fabric
	Means    string  // what it does to a fabric
}

// flaws is the table that docs/OPERATIONS.md shows. Releases before 2.11 are refused, because their keys cannot expire.
var flaws = []Flaw{
	{release{}, release{2, 12, 1}, true, deletes},
	{release{2, 14, 0}, release{2, 14, 3}, true, "a key that expires while it is overwritten can freeze the whole bucket: all members lose their leases until the server is restarted"},
	{release{2, 12, 2}, release{2, 14, 9}, false, bypasses},
	{release{2, 15, 0}, release{2, 15, 2}, false, bypasses},
}

const (
	deletes  = "any user in the bucket's account, even an observer, can delete the bucket: all members lose their leases, and all stored values are gone"
	bypasses = "a user can get around its permissions, and so end the leases of others"
)

// Flaws returns the flaws of a server's version, the worst first. It returns none for a version that it cannot parse.
func Flaws(version string) (found []Flaw) {
	var r release
	if n, _ := fmt.Sscanf(version, "%d.%d.%d", &r[0], &r[1], &r[2]); n != len(r) {
		return nil
	}
	for _, f := range flaws {
		if slices.Compare(f.from[:], r[:]) <= 0 && slices.Compare(r[:], f.to[:]) <= 0 {
			found = append(found, f)
		}
	}
	return found
}

// WarnOld logs what the flaws of a server mean. In a cluster it sees only the server that nc is connected to.
func WarnOld(nc *nats.Conn, log *slog.Logger) {
	version := nc.ConnectedServerVersion()
	if found := Flaws(version); len(found) > 0 {
		say := log.Warn
		if found[0].Critical {
			say = log.Error
		}
		say("the server is old: "+found[0].Means, "server", version, "want", SafeServers)
	}
}
