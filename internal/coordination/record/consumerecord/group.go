package consumerecord

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// A Group is what the bucket has of one consumer group.
type Group struct {
	Name string
	// Start is completed from a cursor if an earlier release has started the group: 0.2.0 stores no start record, and 0.3.0
	// one without the stream.
	Start Start
	// Cursors has one element for each partition, which is zero if the partition has no cursor. It is nil if none has one.
	Cursors []Cursor
	// These are zero if the group does not have them.
	Output    OutputClaim
	States    OutputClaim
	Audit     Audit
	Dismissal Dismissal
	Reset     Reset
}

// ParseGroup picks the records of a group from entries of the bucket. ok is false if they are not those of a consumer group.
func ParseGroup(name string, entries []kv.Entry) (g Group, ok bool) {
	g.Name = name
	for _, e := range entries {
		switch e.Key {
		case StartKey(name):
			g.Start, _ = ParseStart(e.Value) // members refuse an invalid record
		case OutputClaimKey(name):
			g.Output = ParseOutputClaim(e.Value)
		case StateClaimKey(name):
			g.States = ParseOutputClaim(e.Value)
		case AuditKey(name):
			g.Audit = ParseAudit(e.Value)
		case ResetKey(name):
			g.Reset = ParseReset(e.Value)
		case DismissalKey(name):
			g.Dismissal = ParseDismissal(e.Value)
		}
	}
	for _, e := range entries {
		if part, ok := PartitionOfKey(name, e.Key); ok {
			g.addCursor(part, e.Value)
		}
	}
	// A member of a release without states stores its own claim before the cursors refuse it.
	if g.States.Stream != "" && g.KeepsStates() {
		g.Output = g.States
	}
	return g, g.Start.Stream != ""
}

func (g *Group) addCursor(part int, data []byte) {
	cur, ok := ParseCursor(data)
	partitions := cur.PartitionCount()
	// A store can have cursors for another number of partitions, which release 0.2.0 has left.
	if !ok || !validPartitions(partitions, g.Start.Filter) || partitions != cmp.Or(g.Start.Partitions, partitions) {
		return
	}
	if g.Cursors == nil {
		if g.Start.Filter == nil {
			stream, _, _ := strings.Cut(cur.Stream, " ") // see CursorStream
			g.Start.Stream, g.Start.KeyToken, g.Start.Partitions = stream, cur.KeyToken, partitions
		}
		g.Cursors = make([]Cursor, partitions)
	}
	if part < len(g.Cursors) {
		g.Cursors[part] = cur
	}
}

// Skips returns how often the group has skipped a message.
func (g *Group) Skips() (n uint64) {
	for _, cur := range g.Cursors {
		n += cur.Skips
	}
	return n
}

// CursorsIn returns the progress of every partition in the stream that info describes: see [Cursor.Rebase].
func (g *Group) CursorsIn(info *jetstream.StreamInfo) []Cursor {
	cursors := make([]Cursor, g.Start.Partitions)
	copy(cursors, g.Cursors)
	for i := range cursors {
		cursors[i].Rebase(info, g.Start)
	}
	return cursors
}

// ParseGroups returns the consumer groups that have records among entries, sorted by name. It fills in only their start
// records and cursors.
func ParseGroups(entries []kv.Entry) (groups []Group) {
	byName := map[string][]kv.Entry{}
	for _, e := range entries {
		if name, ok := GroupOfKey(e.Key); ok {
			byName[name] = append(byName[name], e)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if g, ok := ParseGroup(name, byName[name]); ok {
			groups = append(groups, g)
		}
	}
	return groups
}

// ReadGroup reads a group from the bucket. ok is false if there is no such consumer group. It does not read the values of
// other balance groups, which may be large.
func ReadGroup(ctx context.Context, bucket *kv.Bucket, name string) (g Group, ok bool, err error) {
	keys, err := bucket.Keys(ctx, AllValues(name))
	if err != nil || !slices.ContainsFunc(keys, func(key string) bool { _, ok := GroupOfKey(key); return ok }) {
		return g, false, err
	}
	entries, err := bucket.GetAll(ctx, keys)
	if err != nil {
		return g, false, err
	}
	g, ok = ParseGroup(name, entries)
	return g, ok, nil
}

// parseOrZero decodes a record whose absence means its zero value.
func parseOrZero[T any](data []byte) T {
	var record, zero T
	if json.Unmarshal(data, &record) != nil {
		return zero
	}
	return record
}
