package delivery

import (
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startVisitor lets a further sender join during the fault that follows, as a member, a guest or a
// passive node. Three out of four leave within seconds, as a command does.
func (r *run) startVisitor(number int) {
	cfg := fabric.Config{PID: fabric.PID(fmt.Sprint("visitor", number))}
	switch r.dice.IntN(3) {
	case 0:
		cfg.Guest = true
	case 1:
		cfg.Passive = true
	}
	delay := r.duration(2 * time.Second)
	stay := r.duration(2 * time.Second)
	leaves := r.dice.IntN(4) > 0

	r.visitors.Go(func() {
		time.Sleep(delay)
		p, err := r.join(natstest.Within(r.t, time.Minute), cfg)
		if err != nil { // the fault may keep it out
			r.t.Logf("%s: %s has not joined: %v", time.Now().Format(clock), cfg.PID, err)
			return
		}
		r.t.Logf("%s: %s has joined (guest: %t, passive: %t)", time.Now().Format(clock), p.name, cfg.Guest, cfg.Passive)

		if leaves {
			time.Sleep(stay)
			p.leave(r.t)
			r.t.Logf("%s: %s has left", time.Now().Format(clock), p.name)
		}
	})
}
