package roster

import (
	"bytes"
	"sync"
	"weak"
)

// The nodes of one process hear the same announcements, and nobody modifies a decoded one. So each is decoded once, and
// the views of all these nodes have the same members. Otherwise a thousand nodes would keep a million members for each
// roster, and join a fifth slower. Only time and memory depend on this sharing.
var lately struct {
	sync.Mutex
	heard [8]weak.Pointer[decoded]
	next  int
}

// A decoded is an announcement with the data that it came from.
type decoded struct {
	announcement
	data []byte
}

// decodeOnce is decodeAnnouncement, but returns the announcement that another node has from the same data, if it still has it.
func decodeOnce(data []byte) (*announcement, error) {
	lately.Lock()
	defer lately.Unlock()
	for _, p := range lately.heard {
		if d := p.Value(); d != nil && bytes.Equal(d.data, data) {
			return &d.announcement, nil
		}
	}
	a, err := decodeAnnouncement(data)
	if err != nil {
		return nil, err
	}
	d := &decoded{a, data}
	lately.heard[lately.next] = weak.Make(d)
	lately.next = (lately.next + 1) % len(lately.heard)
	return &d.announcement, nil
}
