package roster

import (
	"bytes"
	"sync"
	"weak"
)

// decodeCache lets the nodes of one process share decoded announcements, which are immutable. Their views
// then share their Member values. Without it, a thousand nodes in one process would keep a million members
// per roster, and join a fifth slower. The cache affects only time and memory.
var decodeCache struct {
	sync.Mutex
	heard [8]weak.Pointer[cachedAnnouncement]
	next  int
}

// A cachedAnnouncement is an announcement with the bytes that it was decoded from.
type cachedAnnouncement struct {
	announcement
	data []byte
}

// decodeOnce is decodeAnnouncement with the cache.
func decodeOnce(data []byte) (*announcement, error) {
	decodeCache.Lock()
	defer decodeCache.Unlock()
	for _, p := range decodeCache.heard {
		if d := p.Value(); d != nil && bytes.Equal(d.data, data) {
			return &d.announcement, nil
		}
	}
	a, err := decodeAnnouncement(data)
	if err != nil {
		return nil, err
	}
	d := &cachedAnnouncement{a, data}
	decodeCache.heard[decodeCache.next] = weak.Make(d)
	decodeCache.next = (decodeCache.next + 1) % len(decodeCache.heard)
	return &d.announcement, nil
}
