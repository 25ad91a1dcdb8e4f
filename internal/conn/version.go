package conn

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
)

// SafeServers names the oldest releases of nats-server that have none of the [Flaws].
const SafeServers = "2.14.10 or 2.15.3"

// A serverVersion is a version of nats-server: major, minor, patch.
type serverVersion [3]int

// knownFlaws is the table that docs/OPERATIONS.md shows: releases, from and to included, and what they can do to a fabric.
// Releases before 2.11 are refused, because their keys cannot expire.
var knownFlaws = []struct {
	from, to serverVersion
	means    string
}{
	{serverVersion{2, 14, 0}, serverVersion{2, 14, 3}, flawFrozenBucket},
	{serverVersion{}, serverVersion{2, 14, 9}, flawDeletableBucket},
	{serverVersion{2, 15, 0}, serverVersion{2, 15, 2}, flawDeletableBucket},
}

const (
	flawFrozenBucket = "a key that expires while it is overwritten can freeze the whole bucket: all members lose their leases until the server is restarted"
	// These releases take a subject of JetStream's API as a reply subject, and so send themselves a request.
	flawDeletableBucket = "any user in the bucket's account, even an observer, can delete the bucket: all members lose their leases, and all stored values are gone"
)

// Flaws says why a server's version is not safe for locks. It returns nothing for a version that it cannot parse.
func Flaws(version string) (found []string) {
	var r serverVersion
	if n, _ := fmt.Sscanf(version, "%d.%d.%d", &r[0], &r[1], &r[2]); n != len(r) {
		return nil
	}
	for _, f := range knownFlaws {
		if slices.Compare(f.from[:], r[:]) <= 0 && slices.Compare(r[:], f.to[:]) <= 0 {
			found = append(found, f.means)
		}
	}
	return found
}

// WarnOld logs the flaws of a server. In a cluster it sees only the server that nc is connected to.
func WarnOld(nc *nats.Conn, log *slog.Logger) {
	version := nc.ConnectedServerVersion()
	if found := Flaws(version); len(found) > 0 {
		log.Warn("the server is old, and not safe for locks: "+strings.Join(found, "; "), "server", version, "want", SafeServers)
	}
}
