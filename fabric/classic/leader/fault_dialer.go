package leader

import (
	"errors"
	"net"
	"sync"

	"github.com/nats-io/nats.go"
)

// maxConns is more than the number of connections that a node has at a time. Older ones are closed already.
const maxConns = 8

var errCut = errors.New("leader: cut off by UnsetPartitionValue")

// A faultDialer dials the connections to NATS, and lets a test simulate a network partition by closing
// them.
type faultDialer struct {
	mu       sync.Mutex // guards the fields below
	cut      map[int]bool
	isolated bool // most links are cut, so all connections are closed and refused
	conns    []net.Conn
}

func (d *faultDialer) isCut(pid int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cut[pid]
}

// set breaks or restores the link to one of the peers. peers is their number.
func (d *faultDialer) set(pid int, cut bool, peers int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cut == nil {
		d.cut = map[int]bool{}
	}
	d.cut[pid] = cut
	if !cut {
		delete(d.cut, pid)
	}
	d.isolated = len(d.cut) > peers/2
	if d.isolated {
		for _, c := range d.conns {
			c.Close()
		}
		d.conns = nil
	}
}

// Dial implements nats.CustomDialer.
func (d *faultDialer) Dial(network, address string) (net.Conn, error) {
	c, err := net.DialTimeout(network, address, nats.DefaultTimeout)
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isolated {
		c.Close()
		return nil, errCut
	}
	d.conns = append(d.conns[max(0, len(d.conns)-maxConns+1):], c)
	return c, nil
}
