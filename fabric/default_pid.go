package fabric

import (
	"os"
	"strings"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const (
	// maxPIDHostLen limits the part of a default PID that comes from the host name, because PIDs are part of subjects.
	maxPIDHostLen = 24
	// pidRandomLen characters have 47 random bits, so two of a thousand processes on one host collide with a probability of
	// less than 1 in 100 million.
	pidRandomLen = 8
)

// defaultPID returns a new PID for a node whose Config has none.
func defaultPID() PID {
	host, _ := os.Hostname() // empty if it is unknown
	return generatePID(host)
}

// generatePID returns the first label of a host name with a random suffix, such as "ams-2-x7Kq93Lm", so that operators can see
// where a process runs. It uses "node" if that label cannot be part of a PID.
func generatePID(host string) PID {
	label, _, _ := strings.Cut(host, ".")
	label = label[:min(len(label), maxPIDHostLen)]
	if names.CheckPID(label) != nil {
		label = "node"
	}
	return PID(label + "-" + wire.Random(pidRandomLen))
}
