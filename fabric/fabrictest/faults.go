package fabrictest

import "github.com/natsfabric/natsfabric/fabric"

// Disconnect cuts the node pid off from the server, as a network partition does. Neither side is notified, and what they
// send is delayed until [Fabric.Reconnect]. The node keeps running. Unless it is reconnected in time, its lease expires:
// it loses its terms, indices and locks, and then the other nodes take them over.
func (f *Fabric) Disconnect(pid fabric.PID) {
	f.t.Helper()
	f.withProcess("Disconnect", pid, func(p *process) {
		p.offline = true
		p.link.Cut()
	})
}

// Reconnect undoes [Fabric.Disconnect]. It does not wait for the node to recover. A node whose lease has expired joins
// again by itself, as a new incarnation.
func (f *Fabric) Reconnect(pid fabric.PID) {
	f.t.Helper()
	f.withProcess("Reconnect", pid, func(p *process) {
		p.offline = false
		p.link.Heal()
	})
}

// Crash ends the node pid as if its process had been killed. Its connections close, it releases nothing, and the other
// nodes take over its work when they have detected the failure or its lease has expired.
//
// Goroutines cannot be killed, so Crash closes the node in the background instead: its contexts are
// canceled and its callbacks run, but nothing that the node sends reaches the server. If the test
// has joined with [Fabric.Config], Crash only closes the connections, and the test itself must stop
// the code that has joined.
func (f *Fabric) Crash(pid fabric.PID) {
	f.t.Helper()
	f.withProcess("Crash", pid, func(p *process) {
		p.offline, p.crashed = true, true
		p.link.Sever()
		if p.node != nil {
			go f.leave(p) // the cleanup's call of Leave waits for this one
		}
	})
}

// withProcess calls change with the process pid. It fails the test if that is unknown or has crashed.
func (f *Fabric) withProcess(method string, pid fabric.PID, change func(*process)) {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	switch p := f.processes[pid]; {
	case p == nil:
		f.t.Errorf("fabrictest: %s(%q): neither Join nor Config was called with this PID", method, pid)
	case p.crashed:
		f.t.Errorf("fabrictest: %s(%q): the node has crashed; restart it with Join", method, pid)
	default:
		change(p)
	}
}

// StopServer shuts the server down, and keeps its data. All nodes are disconnected until [Fabric.StartServer].
func (f *Fabric) StopServer() {
	f.mu.Lock()
	f.stopped = true
	f.mu.Unlock()
	f.server.Stop()
}

// StartServer starts the server again after [Fabric.StopServer], and does nothing if it is running. The nodes reconnect
// by themselves, shortly after StartServer has returned.
func (f *Fabric) StartServer() {
	f.t.Helper()
	f.mu.Lock()
	stopped := f.stopped
	f.stopped = false
	f.mu.Unlock()
	if stopped {
		f.server.Start()
	}
}

// RestartServer stops the server and starts it again at once.
func (f *Fabric) RestartServer() {
	f.t.Helper()
	f.StopServer()
	f.StartServer()
}
