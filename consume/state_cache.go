package consume

import (
	"container/list"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

const (
	// stateOverhead is about how many bytes of memory a cached state needs beside its key and data.
	stateOverhead = 320
	// markerRereadInterval is how long the cache trusts that a deletion marker has not expired.
	// Being wrong is safe, but makes the server refuse a batch once.
	markerRereadInterval = time.Minute
)

// A cachedState is the state of a key after its last handled message. memberEnv.mu guards it, but
// the key's worker may read loaded, data and stamp without it, because only that worker sets them.
type cachedState struct {
	partition *partition
	key       string

	loaded bool // if not, the fields below mean nothing
	data   []byte
	stamp  consumerecord.StateStamp
	stored stateVersion // what the next batch expects in the stream
	// verified means that a batch has compared stored. Until then, it may come from a stale read.
	verified bool
	// confirmed means that a leader with a majority has returned the same version.
	confirmed bool

	// users counts the key's worker and its uncommitted messages. A state with users is never
	// evicted, because a read would miss their changes.
	users int
	idle  *list.Element // its place in stateCache.idle, if it has no users
}

func (s *cachedState) size() int { return stateOverhead + len(s.key) + cap(s.data) }

// A stateVersion identifies the last message under the subject of a state.
type stateVersion struct {
	seq    uint64 // 0 if there is none
	empty  bool   // the key has no state
	seenAt time.Time
}

// isMarker reports whether the message has deleted the state. Such a message expires.
func (v stateVersion) isMarker() bool { return v.empty && v.seq != 0 }

// A stateCache keeps the states of all partitions of a member, and evicts the least recently used
// ones. Each partition indexes its own states, so that none outlasts a move or a reload.
// memberEnv.mu guards it.
type stateCache struct {
	// maxBytes limits the states without users. Those with users are limited by Config.Workers and
	// by maxPendingBytes.
	maxBytes int
	bytes    int
	idle     list.List // of *cachedState, the most recently used first
}

// acquire returns the entry of a key, which may not be loaded. The caller must release it.
func (c *stateCache) acquire(p *partition, key string, now time.Time) *cachedState {
	s := p.states[key]
	if s == nil {
		s = &cachedState{partition: p, key: strings.Clone(key)} // key points into a message
		p.states[s.key] = s
	}

	if s.idle != nil {
		c.unlink(s)
		if s.stored.isMarker() && now.Sub(s.stored.seenAt) > markerRereadInterval {
			s.loaded = false
		}
	}
	s.users++
	return s
}

// retain adds a user to an entry that has one.
func (c *stateCache) retain(s *cachedState) { s.users++ }

// release removes a user from an entry, and evicts states if the cache is then too large.
func (c *stateCache) release(s *cachedState) {
	s.users--
	if s.users > 0 {
		return
	}
	if !s.loaded || s.partition.removed {
		delete(s.partition.states, s.key)
		return
	}

	s.idle = c.idle.PushFront(s)
	c.bytes += s.size()
	for c.bytes > c.maxBytes {
		c.evict(c.idle.Back().Value.(*cachedState))
	}
}

// dropPartition evicts the states of a removed partition. release evicts those that have users.
func (c *stateCache) dropPartition(p *partition) {
	for _, s := range p.states {
		if s.idle != nil {
			c.evict(s)
		}
	}
}

func (c *stateCache) evict(s *cachedState) {
	c.unlink(s)
	delete(s.partition.states, s.key)
}

func (c *stateCache) unlink(s *cachedState) {
	c.idle.Remove(s.idle)
	s.idle = nil
	c.bytes -= s.size()
}
