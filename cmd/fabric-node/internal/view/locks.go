package view

import (
	"fmt"
	"strings"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/status"
)

// maxListedLocks is how many locks are listed without --all.
const maxListedLocks = 5

// locksTable lists the busiest locks, and counts the others.
func locksTable(f *status.Fabric, all bool) *screen.Table {
	t, locks := screen.NewTable("LOCK", ">HELD", "BY", ">FOR", ">WAITING", "NEXT"), f.Locks.Busiest
	if !all {
		locks = locks[:min(len(locks), maxListedLocks)]
	}
	for _, l := range locks {
		var holders []string
		age, next := "", ""
		for _, h := range l.Holders {
			holders = append(holders, string(h.PID))
			if h.Revoked {
				holders = append(holders, "(revoked)")
			}
		}
		if len(l.Holders) > 0 {
			age = screen.Age(f.Time.Sub(l.Holders[0].Since))
		}
		if len(l.Next) > 0 {
			next = string(l.Next[0])
		}
		t.Add(l.Name, fmt.Sprintf("%d/%d", l.Held, l.Limit), strings.Join(holders, " "), age, l.Waiting, next)
	}
	if more := f.Locks.Names + f.Locks.Uncounted - len(locks); more > 0 {
		t.Add(fmt.Sprintf("%d more", more))
	}
	return t
}
