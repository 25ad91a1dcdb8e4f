package natstest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// usedPorts has the ports that freePorts has returned.
var usedPorts struct {
	mu    sync.Mutex // guards ports
	ports map[int]bool
}

// FreePort returns a port on which nobody listens, and never the same one twice. The port is below the
// ephemeral range, so that it is still free when its server restarts.
func FreePort() (int, error) {
	ports, err := freePorts(1)
	if err != nil {
		return 0, err
	}
	return ports[0], nil
}

func freePorts(n int) ([]int, error) {
	usedPorts.mu.Lock()
	defer usedPorts.mu.Unlock()
	if usedPorts.ports == nil {
		usedPorts.ports = map[int]bool{}
	}
	var ports []int
	for range 100 * n {
		p := 12_000 + rand.IntN(20_000)
		if usedPorts.ports[p] {
			continue
		}
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", p))
		if err != nil {
			continue
		}
		l.Close()
		usedPorts.ports[p] = true
		if ports = append(ports, p); len(ports) == n {
			return ports, nil
		}
	}
	return nil, errors.New("natstest: no free ports")
}
