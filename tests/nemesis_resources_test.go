//go:build unix

package tests

import (
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// resources are what the members use, by PID, and what the servers do together.
type resources struct {
	goroutines, files map[string]int
	serverFiles       int
	consumers         int
}

// resources waits for what each member says of itself, and asks the servers.
func (nm *nemesis) resources() resources {
	nm.t.Helper()
	r := resources{goroutines: map[string]int{}, files: map[string]int{}}
	for _, m := range nm.members {
		natstest.Eventually(nm.t, m.process()+" to say what it uses", func() bool {
			s, ok := nm.log.used(m.process())
			r.goroutines[string(m.pid)], r.files[string(m.pid)] = s.Procs, s.Files
			return ok
		})
	}
	for i := range 3 {
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", nm.c.PID(i)))
		if err == nil { // else there is no such system
			r.serverFiles += len(files)
		}
	}
	js := natstest.JetStream(nm.t, nm.c.Connect())
	r.consumers = natstest.Must(js.AccountInfo(natstest.Within(nm.t, patience)))(nm.t).Consumers
	return r
}

// checkResources fails if members or servers have more goroutines or files than fresh
// ones, or if consumers were left behind.
func (nm *nemesis) checkResources(fresh resources) {
	nm.t.Helper()
	now := nm.resources()
	most := slices.Max(slices.Collect(maps.Values(fresh.goroutines))) // who coordinates, leads or waits to, and so has more of them, changes
	for pid, n := range now.goroutines {
		if n > most+most/10+5 {
			nm.t.Errorf("member %s has %d goroutines, nobody had more than %d", pid, n, most)
		}
		if n := now.files[pid]; n > fresh.files[pid]+3 {
			nm.t.Errorf("member %s has %d open files, had %d", pid, n, fresh.files[pid])
		}
	}
	// Files of the store are opened as they are needed.
	if now.serverFiles > fresh.serverFiles*3/2+30 {
		nm.t.Errorf("the servers have %d open files together, had %d", now.serverFiles, fresh.serverFiles)
	}
	if now.consumers > fresh.consumers {
		nm.t.Errorf("there are %d consumers, were %d", now.consumers, fresh.consumers)
	}
	nm.t.Logf("resources at the beginning %+v, at the end %+v", fresh, now)
}
