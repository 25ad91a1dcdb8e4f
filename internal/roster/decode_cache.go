package roster

import (
	"bytes"
	"sync"
	"weak"
)

// The nodes of one process hear the same announcements, and nobody modifies a decoded one. So each is decoded once, and
// the views of all these nodes have the same members. Otherwise a thousand nodes would keep a million members for each
// roster, and join a fifth slower. Only time and memory depend on this sharing.
var decodeCache struct {
	sync.Mutex
	heard [8]weak.Pointer[cachedAnnouncement]
	next  int
}

// A cachedAnnouncement is an announcement with the data that it came from.
type cachedAnnouncement struct {
	announcement
	data []byte
}

// decodeOnce is decodeAnnouncement, but returns the announcement that another node has from the same data, if it still has it.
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
