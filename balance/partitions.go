package balance

import (
	"hash/fnv"
	"iter"
	"maps"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// Partitions are the partitions of a group in one view, and the member that has each. They
// are never modified.
type Partitions struct {
	// Epoch is the number of the view.
	Epoch uint64

	count  int
	zone   string                  // this member's zone; "" without Config.PerZone
	owners map[string][]fabric.PID // by zone and partition; "" if nobody has the partition
	own    placement.Set
}

// Count returns the number of partitions. Once a group has partitions, the number changes
// only by being doubled, once or several times.
func (p *Partitions) Count() int { return p.count }

// Of returns the partition that key belongs to: the 64-bit FNV-1a hash of key, modulo Count.
// The result is the same at every member, in every version. Without partitions it is -1.
func (p *Partitions) Of(key string) int {
	if p.count == 0 {
		return -1
	}
	h := fnv.New64a()
	h.Write([]byte(key))
	return int(h.Sum64() % uint64(p.count))
}

// Owner returns the member that has the partition of key, as far as this member knows, or ""
// if nobody has it. With [Config.PerZone] it returns the owner in this member's own zone.
func (p *Partitions) Owner(key string) fabric.PID { return p.OwnerOf(p.Of(key)) }

// OwnerOf returns the member that has the partition i, as Owner does for a key.
func (p *Partitions) OwnerOf(i int) fabric.PID { return p.ownerIn(p.zone, i) }

func (p *Partitions) ownerIn(zone string, i int) fabric.PID {
	if owners := p.owners[zone]; i >= 0 && i < len(owners) {
		return owners[i]
	}
	return ""
}

// Owners yields all members that have the partition of key, each after its zone, sorted by
// zone. With [Config.PerZone] these are one member for each zone that has an owner.
// Otherwise it is the member that Owner returns, with the zone "".
func (p *Partitions) Owners(key string) iter.Seq2[string, fabric.PID] { return p.OwnersOf(p.Of(key)) }

// OwnersOf yields all members that have the partition i, as Owners does for a key.
func (p *Partitions) OwnersOf(i int) iter.Seq2[string, fabric.PID] {
	return func(yield func(string, fabric.PID) bool) {
		for _, zone := range slices.Sorted(maps.Keys(p.owners)) {
			if pid := p.ownerIn(zone, i); pid != "" && !yield(zone, pid) {
				return
			}
		}
	}
}

// Mine returns the partitions that this member has, in ascending order. In a strict mode the
// member has them as long as its lease holds, and nobody else has them; with
// [Config.PerZone], nobody else in its zone.
func (p *Partitions) Mine() []int { return slices.Collect(p.own.All()) }

// Has reports whether this member has the partition of key.
func (p *Partitions) Has(key string) bool {
	i := p.Of(key)
	return i >= 0 && p.own.Has(i)
}

func (p *Partitions) mine() placement.Set {
	if p == nil {
		return ""
	}
	return p.own
}

// withoutSelf returns p without this member's partitions.
func (p *Partitions) withoutSelf() *Partitions {
	if p == nil {
		return nil
	}
	q := &Partitions{Epoch: p.Epoch, count: p.count, zone: p.zone, owners: maps.Clone(p.owners)}
	owners := slices.Clone(p.owners[p.zone])
	for i := range p.own.All() {
		if i < len(owners) {
			owners[i] = ""
		}
	}
	q.owners[p.zone] = owners
	return q
}

// partitionsOf returns the partitions of a view, or nil if it has none. own are the
// partitions that the member self acts on, and zone is its zone.
func partitionsOf(self, zone string, v *roster.View, own placement.Set) *Partitions {
	k := placement.ParseKind(v.Kind)
	if !k.Partitioned || v.Units < 1 || v.Units > MaxPartitions {
		return nil
	}
	if !k.PerZone {
		zone = ""
	}
	p := &Partitions{Epoch: v.Epoch, count: v.Units, zone: zone, owners: map[string][]fabric.PID{}, own: own}
	set := func(zone, pid string, s placement.Set) {
		if s != "" && p.owners[zone] == nil {
			p.owners[zone] = make([]fabric.PID, v.Units)
		}
		for i := range s.All() {
			if i < v.Units {
				p.owners[zone][i] = fabric.PID(pid)
			}
		}
	}
	for _, m := range v.Members {
		if m.PID != self && !m.Away {
			set(k.Zone(m), m.PID, placement.Set(m.Slots))
		}
	}
	set(zone, self, own)
	return p
}
