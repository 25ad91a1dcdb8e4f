//go:build unix

package main

import (
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A proc is fabric-node as a process of its own.
type proc struct {
	*exec.Cmd
	t    *testing.T
	log  output        // of stdout and stderr, unless the test has taken them
	ends []*os.File    // of pipes: the process has copies when it has started
	done chan struct{} // closed when it has ended
}

// command prepares a process. The test may change it before it calls start.
func command(t *testing.T, args ...string) *proc {
	p := &proc{Cmd: exec.Command("fabric-node", args...), t: t, done: make(chan struct{})}
	p.Stdout, p.Stderr, p.WaitDelay = &p.log, &p.log, 5*time.Second
	p.Env = append(os.Environ(), "XDG_CACHE_HOME="+t.TempDir()) // where a server leaves its login
	return p
}

// pipe makes a pipe of Stdout or Stderr, and returns the end that reads.
func (p *proc) pipe(stream *io.Writer) *os.File {
	r, w, err := os.Pipe()
	natstest.Check(p.t, err)
	p.t.Cleanup(func() { r.Close() })
	*stream, p.ends = w, append(p.ends, w)
	return r
}

// start starts the process. At the end of the test, it is killed if it still runs.
func (p *proc) start() *proc {
	p.t.Helper()
	natstest.Check(p.t, p.Start())
	for _, w := range p.ends {
		w.Close()
	}
	go func() {
		p.Wait() // code tells how it has ended
		close(p.done)
	}()
	p.t.Cleanup(func() {
		if p.kill(); p.t.Failed() {
			p.t.Logf("%q:\n%s", p.Args, &p.log)
		}
	})
	return p
}

func (p *proc) kill() {
	p.Process.Kill() // fails if it has ended
	<-p.done
}

// code waits for the end, and returns the exit code as a shell shows it.
func (p *proc) code() int {
	p.t.Helper()
	select {
	case <-p.done:
	case <-time.After(patience):
		p.t.Errorf("%q goes on after %v", p.Args, patience)
		p.kill()
	}
	code, _ := process.ExitStatus(p.Cmd, nil)
	return code
}

// exits waits for the end, which must have this exit code.
func (p *proc) exits(want int) {
	p.t.Helper()
	if got := p.code(); got != want {
		p.t.Errorf("%q: exit code %d, want %d", p.Args, got, want)
	}
}

// stop sends TERM, and waits for the end.
func (p *proc) stop() {
	p.t.Helper()
	p.Process.Signal(syscall.SIGTERM)
	p.code()
}

// prints waits until the log matches a pattern, and returns the match and its groups.
func (p *proc) prints(pattern string) []string {
	p.t.Helper()
	return until(p.t, pattern, p.log.String)
}
