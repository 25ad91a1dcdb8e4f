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

func (l *faultDialer) isCut(pid int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cut[pid]
}

// set breaks or restores the link to one of the peers. peers is their number.
func (l *faultDialer) set(pid int, cut bool, peers int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cut == nil {
		l.cut = map[int]bool{}
	}
	l.cut[pid] = cut
	if !cut {
		delete(l.cut, pid)
	}
	l.isolated = len(l.cut) > peers/2
	if l.isolated {
		for _, c := range l.conns {
			c.Close()
		}
		l.conns = nil
	}
}

// Dial implements nats.CustomDialer.
func (l *faultDialer) Dial(network, address string) (net.Conn, error) {
	c, err := net.DialTimeout(network, address, nats.DefaultTimeout)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isolated {
		c.Close()
		return nil, errCut
	}
	l.conns = append(l.conns[max(0, len(l.conns)-maxConns+1):], c)
	return c, nil
}
